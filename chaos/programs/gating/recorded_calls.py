"""Prepare an HTTP call from a clean run for another run, in which sessions and ids have other values.

The calls that both runs have made so far show which values differ. If the recorded run sent `Cookie: session=abc123xyz`
where this one has sent `Cookie: session=def456uvw`, the same replacement is made in the call that is still to come. A
value that this run has not sent yet stays as it was recorded.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import replace

from tenfold.chaos.programs.gating.http_call import HttpCall

TOKEN = re.compile(r"""[^\s/?&=;,"':<>{}\[\]]+""")
TOKEN_CHARACTERS_MIN = 8
"""A shorter text may also occur by chance. Short ids are serial numbers, which every run repeats."""
BODY_ENCODING = "latin-1"
"""It maps every byte to one character and back, so a binary body survives."""


def adapt_call(call: HttpCall, counterparts: Iterable[tuple[HttpCall, HttpCall]]) -> HttpCall:
    """Return a recorded call with the values of this run. `counterparts` has a recorded and a live form of others."""
    replacements: dict[str, str] = {}
    for recorded, live in counterparts:
        replacements |= _find_replacements(recorded, live)
    if not replacements:
        return call
    pattern = re.compile("|".join(map(re.escape, sorted(replacements, key=len, reverse=True))))

    def adapt(text: str) -> str:
        return pattern.sub(lambda match: replacements[match[0]], text)

    body = adapt(call.body.decode(BODY_ENCODING)).encode(BODY_ENCODING, errors="replace")
    headers = tuple(
        (name, str(len(body)) if name.lower() == "content-length" else adapt(value)) for name, value in call.headers
    )
    return replace(call, target=adapt(call.target), headers=headers, body=body)


def _find_replacements(recorded: HttpCall, live: HttpCall) -> dict[str, str]:
    live_headers = dict(live.headers)
    headers = [(value, live_headers[name]) for name, value in recorded.headers if name in live_headers]
    bodies = (recorded.body.decode(BODY_ENCODING), live.body.decode(BODY_ENCODING))
    pairs = list(headers)  # A whole value counts too, since a signature may contain any separator.
    for old_text, new_text in ((recorded.target, live.target), bodies, *headers):
        old_tokens, new_tokens = TOKEN.findall(old_text), TOKEN.findall(new_text)
        if len(old_tokens) == len(new_tokens):
            pairs += zip(old_tokens, new_tokens, strict=True)
    return {old: new for old, new in pairs if old != new and len(old) >= TOKEN_CHARACTERS_MIN}
