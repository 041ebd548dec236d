"""Compare what no store shows of an outcome: what has left the application, and what its callers have received.

*Outgoing* are the mails, calls and tasks of a pair. They are counted by their destination, and calls with one
idempotency key count once. A race may send fewer than a serial order, since its loser may be refused, but never more.

A *one-time value* is a text from a record that the pair changes or deletes, which every serial order shows to only one
caller. It must not reach both:

    GET /secrets/k1, twice     serial: "hush", 404     overlapped: "hush", "hush"

A text is no such value if a caller has sent it, or if another record has it too. Neither is it if the response only
reports the change that was asked for: the response to a DELETE, or one that also shows the record's new state.
"""

from __future__ import annotations

import html
import json
import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from urllib.parse import unquote_plus

from tenfold.chaos.programs.explore.causes.addressing import family_of
from tenfold.chaos.programs.explore.comparison.difference import describe_container
from tenfold.chaos.programs.explore.judging.masking import leaves
from tenfold.chaos.programs.explore.races.effects import Effect, former_records
from tenfold.chaos.programs.explore.races.serial import Answer, Outcome, SerialOrder
from tenfold.chaos.programs.gating.ids_and_times import mask_times
from tenfold.chaos.programs.gating.trace import HttpRequest
from tenfold.chaos.programs.in_process.pytest_plugin.messages import OutgoingKind
from tenfold.client.dump import Record

VALUE_CHARACTERS_MIN = 4
"""That of a PIN. A shorter text occurs in a response by chance."""
CERTAIN_KINDS = frozenset(OutgoingKind) - {OutgoingKind.UNCERTAIN}

Destination = tuple[OutgoingKind, str]


def describe_surplus(outcome: Outcome, orders: Sequence[SerialOrder], kinds: Collection[OutgoingKind]) -> list[str]:
    """Return a clause for each destination that gets too much, unless one serial run sends all that the race does."""
    sent = _count_outgoing(outcome, kinds)
    serial_counts = [_count_outgoing(sample, kinds) for order in orders for sample in order.samples]
    closest = min(serial_counts, key=lambda counts: (sent - counts).total())
    return [
        f"{_describe_count(destination, sent[destination])} instead of {_times(closest[destination])}"
        for destination in sent - closest
    ]


def describe_outgoing(outcome: Outcome) -> list[str]:
    return [_describe_count(*entry) for entry in _count_outgoing(outcome, CERTAIN_KINDS).items()]


def _count_outgoing(outcome: Outcome, kinds: Collection[OutgoingKind]) -> Counter[Destination]:
    sent = Counter(item for http in outcome.requests.values() for item in http.outgoing if item.kind in kinds)
    counts = Counter[Destination]()
    for item, count in sent.items():
        counts[item.kind, item.name] += 1 if item.idempotency_key else count
    return counts


def _describe_count(destination: Destination, count: int) -> str:
    kind, name = destination
    if kind is OutgoingKind.MAIL:
        return f"mail is sent {_times(count)}"
    subject = f"the task {name} is queued" if kind is OutgoingKind.TASK else f"{name} is called"
    return f"{subject} {_times(count)}"


def _times(count: int) -> str:
    return ("never", "once", "twice")[count] if count <= 2 else f"{count:,} times"


def describe_shared_values(outcome: Outcome, pair_orders: Sequence[SerialOrder]) -> list[str]:
    """Return a clause for each field whose one-time value both callers get. It omits the value, which is a secret."""
    if set(outcome.answers.values()) != {Answer.SUCCESS} or not pair_orders:
        return []
    shared = {place for place, count in _count_receivers(outcome).items() if count > 1}
    for order in pair_orders:
        for sample in order.samples if shared else ():
            receivers = _count_receivers(sample)
            shared = {place for place in shared if receivers[place] == 1}
    return [f"both callers receive the value of {place}, which only one gets otherwise" for place in sorted(shared)]


def _count_receivers(outcome: Outcome) -> Counter[str]:
    """Return, by field, the largest number of callers that get one of its former values."""
    pair = outcome.run.trace.pair
    assert pair is not None and pair.after is not None
    receivers = Counter[str]()
    if not any(http.response for http in outcome.requests.values()):
        return receivers
    for record in former_records(pair.before, pair.after):
        callers = [http for http in outcome.requests.values() if not _reports_change(http, record, outcome)]
        for path, text in _texts_of(record):
            count = sum(_contains(http.response, text) and text not in _sent_text(http) for http in callers)
            if count and not _is_in_other_record(text, record, pair.before):
                name = "/".join(filter(None, (describe_container(record), _kind_of_key(record))))
                place = ".".join([name, *path])
                receivers[place] = max(receivers[place], count)
    return receivers


def _kind_of_key(record: Record) -> str:
    """Return `secret:*` for `secret:k1`. A key without such a prefix may be random, and is left out."""
    family = family_of(record.key)
    return family if family.endswith(":*") else ""


def _texts_of(record: Record) -> Iterator[tuple[tuple[str, ...], str]]:
    for path, value in leaves(record.value):
        if isinstance(value, str) and len(value) >= VALUE_CHARACTERS_MIN and mask_times(value) == value:
            yield path, value


def _is_in_other_record(text: str, record: Record, records: Sequence[Record]) -> bool:
    return any(value == text for other in records if other is not record for _, value in leaves(other.value))


def _reports_change(http: HttpRequest, record: Record, outcome: Outcome) -> bool:
    """Return whether a response shows a record only as the result of the change that its caller has asked for."""
    if http.call.method == "DELETE":
        return True
    for changed in outcome.effects.records[Effect.CHANGED]:
        if (changed.service, changed.resource, changed.key) == (record.service, record.resource, record.key):
            new_state = [text for path, value in leaves(changed.value) for text in (*path[-1:], value)]
            if any(isinstance(text, str) and text and _contains(http.response, text) for text in new_state):
                return True
    return False


def _sent_text(http: HttpRequest) -> str:
    call = http.call
    text = " ".join([call.target, call.body.decode(errors="replace"), *(value for _, value in call.headers)])
    return f"{text} {unquote_plus(text)}"


def _contains(response: str, text: str) -> bool:
    spellings = {text, json.dumps(text)[1:-1], html.escape(text)}
    return any(form in response and re.search(rf"(?<!\w){re.escape(form)}(?!\w)", response) for form in spellings)
