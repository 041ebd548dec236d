"""The base of the tables whose service has a specification. They run on the cluster alone.

An operation only makes calls, one at a time, and each through `check` or `checked`. Its result is not compared. It may
keep handles such as versions or receipts, but it knows nothing about the right replies.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, ClassVar

from tenfold.chaos.selftest.sequences.conformance import Conformance, Request, to_plain
from tenfold.chaos.selftest.sequences.replies import Incomparable, refusal_or_raise
from tenfold.chaos.selftest.sequences.table import RETRIES_AT_EACH_END, Table, reply_of
from tenfold.chaos.selftest.specification import Call, Specification
from tenfold.cluster.errors import TenfoldError

LULL_TIMER_S = 6.0
SHORT_TIMERS_S = (0.001, 0.3, 2.0, LULL_TIMER_S)
"""The durations of timers that sequences cross. The longest often spans a failover."""
SKEWED_CLOCK_RATIO = 0.9
CLOCK_RATIO = 0.99


class SpecifiedTable(Table):
    """The objects of one sequence, with the states that its specification allows them to be in."""

    specification: ClassVar[type[Specification]]
    timed: ClassVar[tuple[str, ...]] = ()
    """The operations that start a timer of their argument `seconds`. `contents` must show whether it has fired."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.replies: list[object] = []
        """Those of the current step."""
        self.has_lost_track = False
        """Whether a call of the current step may have had an effect that the specification does not know."""
        self._conformance: Conformance | None = None

    def initial_state(self) -> Specification:
        return self.specification()

    def checked(self, service: object) -> Any:
        """Return a stand-in for a service, which checks each call with the specification's method of the same name."""
        return _Checked(self, service)

    async def check[T](self, name: str, action: Awaitable[T], /, *positional: object, **keywords: object) -> T:
        """Await an action, and check its result or error with the specification's method `name`.

        Raises Difference, or else whatever the action has raised.
        """
        conformance = self._conformance = self._conformance or Conformance(self.initial_state())
        request = Request(name, to_plain(positional), to_plain(keywords))
        start_s = self.side.leaders.now_s()
        had_lost_track, self.has_lost_track = self.has_lost_track, True
        outcome: T | TenfoldError
        try:
            outcome = await action
        except TenfoldError as error:
            outcome = error
        if isinstance(outcome, TenfoldError) and _has_met_outage(outcome):
            if name in self.specification.atomic:
                conformance.add_unknown(request, start_s)
                self.has_lost_track = had_lost_track
            raise outcome
        self.replies.append(to_plain(outcome))
        conformance.check(request, self._call(start_s, self.replies[-1]))
        self.has_lost_track = had_lost_track
        if isinstance(outcome, TenfoldError):
            raise outcome
        return outcome

    async def within[T](self, seconds: float, action: Awaitable[T]) -> T:
        """Await an action, which may have renewed a lease or have hidden an error if it takes longer."""
        ends_s = self.side.leaders.now_s() + seconds
        try:
            return await action
        finally:
            if self.side.leaders.now_s() > ends_s:
                raise Incomparable(f"a call has taken more than {seconds:.1f} s")

    def _call(self, start_s: float, reply: object) -> Call:
        leaders, conditions, shards = self.side.leaders, self.side.conditions, self.shards()
        ratio = SKEWED_CLOCK_RATIO if conditions.is_simulated or conditions.has_clock_faults else CLOCK_RATIO
        led_s, has_kept_leaders = partial(leaders.led_s, shards), partial(leaders.has_kept_leaders, shards)
        return Call(start_s, leaders.now_s(), reply, led_s, ratio, has_kept_leaders)

    async def retry(self, position: int | None = None) -> object:
        """Repeat earlier requests. The specification knows that they must not take effect again."""
        await self.lost_replies.send_again(self.side.client)
        chosen = list(self.retries)
        del chosen[RETRIES_AT_EACH_END:-RETRIES_AT_EACH_END]
        return [await reply_of(call()) for call, _ in chosen]


def _has_met_outage(error: TenfoldError) -> bool:
    errors = [error, *filter(None, (getattr(result, "error", None) for result in error.results))]
    try:
        for part in errors:
            refusal_or_raise(part)
    except TenfoldError:
        return True
    return False


class _Checked:
    def __init__(self, table: SpecifiedTable, service: object) -> None:
        self._table = table
        self._service = service

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        async def call(*positional: object, **keywords: object) -> Any:
            async def action() -> Any:  # The client may refuse an argument before it returns an awaitable.
                return await getattr(self._service, name)(*positional, **keywords)

            return await self._table.check(name, action(), *positional, **keywords)

        return call
