"""Records the calls that a sequence makes on the cluster, as Python statements.

A table calls a *stand-in* for the client, which passes everything on. A statement is logged when its call is awaited,
iterated or entered, so calls that only compute something locally leave no trace.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import AsyncIterator, Awaitable, Generator, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar, cast

from tenfold.chaos.selftest.sequences.python_source import PythonSource
from tenfold.chaos.selftest.sequences.steps import Program
from tenfold.client.blob.state import Object
from tenfold.client.lock.held import Held
from tenfold.client.queue import Message
from tenfold.cluster.errors import TenfoldError

T = TypeVar("T")

SERVICES = ("kv", "lock", "queue", "stream", "blob", "cache", "txn")
RECEIPTS = (Message, Held, Object)
"""Later calls take these results as arguments, and no other cluster would accept a copy."""
LAZY_PROTOCOLS = ("__await__", "__aiter__", "__aenter__")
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
        self.source = PythonSource()
        self._set_up: dict[str, None] = {}
        self._steps: list[list[Statement]] = []
        self._variables = (f"result{number}" for number in itertools.count(1))

    def begin_step(self) -> None:
        self._current = []

    def end_step(self, *, keeps_calls: bool) -> None:
        """Add the current step to the program. A step that could not be compared is never ended."""
        self._steps.append(self._current if keeps_calls else [])

    def follow(self, target: T, expression: str = "") -> T:
        """Return a stand-in that logs the calls of an object. An earlier result needs no `expression`."""
        if not self._is_enabled:
            return target
        return cast(T, _StandIn(self, target, expression or self.source.expression(target)))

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

    async def complete(self, statement: Statement, call: Awaitable[T]) -> T:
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


class _StandIn:
    """Behaves like `target`, which `expression` gives in the program."""

    def __init__(self, log: CallLog, target: Any, expression: str) -> None:
        self.__log = log
        self.__target = target
        self.__expression = expression

    def __getattr__(self, name: str) -> Any:
        member = getattr(self.__target, name)
        is_followed = name in SERVICES or callable(member)
        return _StandIn(self.__log, member, f"{self.__expression}.{name}") if is_followed else member

    def __call__(self, *positional: object, **keywords: object) -> Any:
        log = self.__log
        expression = f"{self.__expression}({log.source.arguments(positional, keywords)})"
        result = self.__target(*positional, **keywords)
        if any(hasattr(result, protocol) for protocol in LAZY_PROTOCOLS):
            return _StandIn(log, result, expression)
        if self.__expression.endswith(".seek"):  # It sends no request, but changes the next one.
            log.add(expression)
        return result

    def __await__(self) -> Generator[Any, None, Any]:
        return self.__log.complete(self.__log.add(f"await {self.__expression}"), self.__target).__await__()

    def __aiter__(self) -> AsyncIterator[Any]:
        return _Iteration(self.__log, aiter(self.__target), self.__expression)

    def __anext__(self) -> Awaitable[Any]:
        return self.__log.complete(self.__log.add(f"await anext({self.__expression})"), anext(self.__target))

    async def __aenter__(self) -> Any:
        log = self.__log
        self.__expression = log.add(self.__expression).variable
        entering = log.add(f"await {self.__expression}.__aenter__()")
        return _StandIn(log, await log.complete(entering, self.__target.__aenter__()), entering.variable)

    async def __aexit__(self, *exception: object) -> Any:
        leaving = self.__log.add(f"await {self.__expression}.__aexit__(None, None, None)")
        return await self.__log.complete(leaving, self.__target.__aexit__(*exception))
