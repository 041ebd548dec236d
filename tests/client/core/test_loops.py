"""The end of a loop is classified by its bytecode, so these quick tests matter with every new version of Python."""

import sys
from contextlib import suppress
from types import SimpleNamespace

from tenfold.client.core.loops import ProgramLoop
from tests.client.contract.recipes import ITEMS, STATEMENTS, STOPPING_EARLY

REPEATS = 100
"""Python specializes the instructions of code that runs often."""


class Consumer:
    def __init__(self):
        self.items = (SimpleNamespace(body=item) for item in ITEMS)
        self.were_left = []

    def __iter__(self):
        return Loop(self, ProgramLoop(sys._getframe().f_back, None, None))

    def __next__(self):
        return next(self.items)


class Loop:
    def __init__(self, consumer, loop):
        self.consumer, self.loop = consumer, loop

    def __iter__(self):
        return self

    def __next__(self):
        self.loop.note_blocking_request(sys._getframe().f_back)
        return next(self.consumer)

    def __del__(self):
        self.consumer.were_left.append(self.loop.was_left(sys._getframe().f_back))


def endings(recipe, process):
    results = set()
    for _ in range(REPEATS):
        consumer = Consumer()
        with suppress(ZeroDivisionError):
            recipe(consumer, process)
        results.add(tuple(consumer.were_left))
    return results


def test_a_statement_whose_body_raises_was_left():
    assert [recipe for recipe in STATEMENTS if endings(recipe, lambda _: 1 / 0) != {(True,)}] == []


def test_a_wrapper_that_stops_early_was_not():
    assert [recipe for recipe in STOPPING_EARLY if endings(recipe, lambda *_: None) != {(False,)}] == []
