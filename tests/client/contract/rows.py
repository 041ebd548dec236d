"""The kinds of row in table.py.

A row names a method as `service.method`, and has its arguments. Each trial works on data with a *name* of its own,
which replaces `{}` in a string. An argument that the program must obtain first, such as a message, is a `Given`.
"""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from operator import attrgetter
from typing import NamedTuple


class Service(NamedTuple):
    """How to `fill` a service with data, and how to read its `state`. Both take a client and a name."""

    fill: Callable
    state: Callable


class Given(NamedTuple):
    """An argument that is the result of `await obtain(world, program, name)`."""

    obtain: Callable


class Several(list):
    """The result of a `Given` that stands for several arguments."""


@dataclass
class Row:
    method: str
    arguments: list = field(default_factory=list)
    options: dict = field(default_factory=dict)
    _: KW_ONLY
    variant: str = ""
    of: Given | None = None
    """The returned object that has the method, which is then named `service.Class.method`."""
    needs_data: bool = False
    """Whether it raises NotFound for a name that was never filled."""

    @property
    def service(self):
        return self.method.partition(".")[0]

    def __str__(self):
        return f"{self.method}-{self.variant}" if self.variant else self.method

    async def bind(self, world, program, name):
        """Return the method with its arguments."""

        async def resolve(value):
            if isinstance(value, Given):
                return await value.obtain(world, program, name)
            if isinstance(value, list):
                members = [await resolve(member) for member in value]
                return [part for member in members for part in (member if isinstance(member, Several) else [member])]
            return value.format(name) if isinstance(value, str) else value

        options = {option: await resolve(value) for option, value in self.options.items()}
        if self.of is None:
            method = attrgetter(self.method)(program.client)
        else:
            method = getattr(await resolve(self.of), self.method.rpartition(".")[2])
        return partial(method, *await resolve(self.arguments), **options)


@dataclass(kw_only=True)
class Call(Row):
    """A method that returns once. With a `body`, it returns a context manager, and the call is its whole block."""

    writes: bool = False
    is_atomic: bool = True
    """False if it is documented to take several steps, of which an interruption can leave some undone."""
    is_retried: bool = True
    """False if it is documented to report an unknown outcome when its reply is lost."""
    reports_errors: bool = True
    """False if it returns its errors, or is documented to ignore them."""
    acts_once: bool = False
    """Whether a second call with the same arguments returns without a request."""
    body: Callable | None = None
    wait_s: float = 0
    """The wait that the arguments request."""

    async def prepare(self, world, program, name):
        """Return a coroutine function that makes the call, and takes further options."""
        method = await self.bind(world, program, name)

        async def run_block(**options):
            return await program.block(await program.create(method, **options), self.body)

        return partial(program.call, method) if self.body is None else run_block


@dataclass(kw_only=True)
class Items(Row):
    """A method that returns an iterable. `value` turns its items into those that are `expected` after one fill."""

    value: Callable
    expected: list
    is_endless: bool = False
    consumes: bool = False
    """Whether processed items are not delivered again, and others are."""

    async def open(self, world, program, name, **options):
        return await program.create(await self.bind(world, program, name), **options)
