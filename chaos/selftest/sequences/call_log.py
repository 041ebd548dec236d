"""Writes the calls that a sequence makes on the cluster as Python statements. `tap/calls.py` reports them."""

import itertools
import re
from collections.abc import AsyncIterator, Awaitable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from tenfold.chaos.selftest.sequences.python_source import PythonSource
from tenfold.chaos.selftest.sequences.steps import Program
from tenfold.chaos.selftest.tap.calls import TappedCall, follow_calls
from tenfold.client.blob.state import Object
from tenfold.client.lock.held import Held
from tenfold.client.queue import Message
from tenfold.cluster.errors import TenfoldError

RECEIPTS = (Message, Held, Object)
"""Later calls take these results as arguments, and no other cluster would accept a copy."""
VARIABLE = re.compile(r"\bresult\d+\b")


@dataclass(slots=True)
class Statement:
    expression: str
    variable: str = ""
    is_refused: bool = False


class CallLog:
    """The statements of one sequence, by step. The twin needs none."""

    def __init__(self, *, is_enabled: bool) -> None:
        self._is_enabled = is_enabled
        self._current: list[Statement] = []
        self._unknown: list[Statement] = []
        self.source = PythonSource()
        self._set_up: dict[str, None] = {}
        self._steps: list[list[Statement]] = []
        self._variables = (f"result{number}" for number in itertools.count(1))

    def begin_step(self) -> None:
        self._current = []

    def carry_over(self) -> None:
        """Keep the calls of a step with an unknown outcome, as the first of the next step that is compared."""
        self._unknown += [
            Statement(f"{call.expression}  # the outcome may be unknown", call.variable, True) for call in self._current
        ]

    def end_step(self, *, keeps_calls: bool) -> None:
        """Add the current step to the program. A step that could not be compared is never ended."""
        self._steps.append(self._unknown + (self._current if keeps_calls else []))
        self._unknown = []

    def follow[T](self, target: T, expression: str = "") -> T:
        """Return a stand-in that logs the calls of an object. An earlier result needs no `expression`."""
        if not self._is_enabled:
            return target
        return follow_calls(target, self, expression or self.source.expression(target))

    def show_arguments(self, positional: Iterable[object], keywords: Mapping[str, object]) -> str:
        return self.source.arguments(positional, keywords)

    def keep(self, call: TappedCall) -> str:
        return self.add(call.expression).variable

    def awaited[T](self, call: TappedCall, request: Awaitable[T]) -> tuple[str, Awaitable[T]]:
        statement = self.add(call.expression)
        return statement.variable, self._complete(statement, request)

    def iterated[T](self, call: TappedCall, items: AsyncIterator[T]) -> AsyncIterator[T]:
        return _Iteration(self, items, call.expression)

    def add_call(
        self, function: str, positional: Iterable[object], keywords: Mapping[str, object], *, set_up: Iterable[str]
    ) -> None:
        """Log a call of another library, which the statements in `set_up` make available."""
        if self._is_enabled:
            self._set_up.update(dict.fromkeys(set_up))
            self.add(f"{function}({self.source.arguments(positional, keywords)})")

    def add(self, expression: str) -> Statement:
        statement = Statement(expression, next(self._variables))
        self._current.append(statement)
        return statement

    async def _complete[T](self, statement: Statement, call: Awaitable[T]) -> T:
        try:
            result = await call
        except TenfoldError:
            statement.is_refused = True
            raise
        if isinstance(result, RECEIPTS):
            self.source.bind(statement.variable, result)
        elif isinstance(result, list):
            for index, element in enumerate(result):
                self.bind_element(statement, index, element)
        return result

    def bind_element(self, statement: Statement, index: int, element: object) -> None:
        if isinstance(element, RECEIPTS):
            self.source.bind(f"{statement.variable}[{index}]", element)

    def program(self) -> Program:
        statements = list(itertools.chain.from_iterable(self._steps))
        used = {variable for statement in statements for variable in VARIABLE.findall(statement.expression)}
        imports = set(self.source.imports)
        if any(statement.is_refused for statement in statements):
            imports |= {"from contextlib import suppress", "from tenfold import TenfoldError"}

        def to_line(statement: Statement) -> str:
            guard = "with suppress(TenfoldError): " if statement.is_refused else ""
            assignment = f"{statement.variable} = " if statement.variable in used else ""
            return guard + assignment + statement.expression

        return Program([*sorted(imports), *self._set_up], [list(map(to_line, step)) for step in self._steps])


class _Iteration(AsyncIterator[Any]):
    """Logs a loop as a list of as many items as it took. A watch, for example, has no end."""

    def __init__(self, log: CallLog, items: AsyncIterator[Any], expression: str) -> None:
        self._log = log
        self._items = items
        self._expression = expression
        self._whole_loop = f"[item async for item in {expression}]"
        self._statement = log.add(self._whole_loop)
        self._count = 0

    async def __anext__(self) -> Any:
        statement = self._statement
        statement.expression = self._whole_loop
        try:
            item = await anext(self._items)
        except TenfoldError:
            statement.is_refused = True
            raise
        self._log.bind_element(statement, self._count, item)
        self._count += 1
        statement.expression = f"[await anext(items) for items in [aiter({self._expression})] * {self._count}]"
        return item
