"""Draws the arguments of operations."""

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta, timezone
from random import Random
from typing import NamedTuple

from tenfold.chaos.selftest.history import Json

FAVOURITE_SHARE = 0.6
OPTION_SHARES = (0.0, 0.3, 0.3, 0.8)
"""Each sequence passes each optional argument with one of these probabilities."""


class Conditions(NamedTuple):
    """What a table must know about the run."""

    is_simulated: bool = False
    """The simulator has no files."""
    has_clock_faults: bool = False


class Dice(Random):
    """The random numbers of one sequence. Its choices have favourites, so that its steps meet on the same objects."""

    def __init__(self, seed: str, conditions: Conditions) -> None:
        super().__init__(seed)
        self.conditions = conditions
        self._favourites: dict[str, int] = {}
        self._serial = 0

    def favourite[T](self, subject: str, choices: Sequence[T]) -> T:
        """Return a choice that stays the same for this subject throughout the sequence."""
        return choices[self._favourites.setdefault(f"{subject}/{len(choices)}", self.randrange(len(choices)))]

    def prefer[T](self, subject: str, choices: Sequence[T]) -> T:
        return self.favourite(subject, choices) if self.random() < FAVOURITE_SHARE else self.choice(choices)

    def serial(self, increment: int = 1) -> int:
        """Advance the sequence's counter, and return it."""
        self._serial += increment
        return self._serial

    def arguments(self, sources: Mapping[str, Source | Maybe]) -> dict[str, Json]:
        arguments = {}
        for name, source in sources.items():
            if not isinstance(source, Maybe):
                arguments[name] = self._draw(name, source)
            elif self.random() < self.favourite(f"passes {name}", OPTION_SHARES):
                arguments[name] = self._draw(name, source.source)
        return arguments

    def _draw(self, name: str, source: Source) -> Json:
        return source(self) if callable(source) else self.prefer(name, source)


Source = Sequence[Json] | Callable[[Dice], Json]
"""The values of an argument, or a function that draws one."""


class Maybe(NamedTuple):
    """An argument that is sometimes left out."""

    source: Source


FLAG = Maybe([True])


def around(*thresholds: int) -> Callable[[Dice], int]:
    """Return a source of sizes. Most are tiny. The others are near a threshold, and seldom near the later ones."""
    weights = [2.0**-position for position in range(len(thresholds))]

    def draw(dice: Dice) -> int:
        if dice.random() >= dice.favourite("large share", (0.05, 0.2, 0.6)):
            return dice.choice((0, 1, 1, 2, 3, 5, 9))
        (threshold,) = dice.choices(thresholds, weights)
        return threshold + dice.choice((-1, 0, 1, 1, dice.randrange(threshold // 2 + 1)))

    return draw


def payload(*thresholds: int) -> Callable[[Dice], str]:
    """Return a source of short descriptions of data, such as `4097B#3`, which `expand` turns into the data."""
    size = around(*thresholds)
    return lambda dice: f"{size(dice)}B#{dice.serial()}"


def expand(description: str) -> bytes:
    """Return the printable data that a `payload` describes."""
    size = int(description.partition("B#")[0])
    return Random(description).randbytes(size // 2 + 1).hex().encode()[:size]


def as_date(unix_time: float) -> datetime:
    """Return a Unix time as a date in a time zone that is neither UTC nor likely to be the host's."""
    return datetime.fromtimestamp(unix_time, timezone(timedelta(hours=5, minutes=45)))


def recent(dice: Dice) -> int:
    """Draw the position of something that an earlier step has returned, counted back from the newest."""
    return dice.choice((0, 0, 0, 1, 1, 2, dice.randrange(10)))


def count_back[T](earlier: Sequence[T], position: int) -> T:
    return earlier[-1 - position % len(earlier)]
