"""The end of a loop is classified by its bytecode, so these quick tests matter with every new version of Python."""

import sys
from contextlib import suppress
from types import SimpleNamespace

from tenfold.client.core.loops import Ending, ProgramLoop
from tests.client.contract.recipes import ITEMS, STATEMENTS, STOPPING_EARLY

REPEATS = 100
"""Python specializes the instructions of code that runs often."""


class Consumer:
    def __init__(self):
        self.items = (SimpleNamespace(body=item) for item in ITEMS)
        self.endings = []

    def __iter__(self):
        return Loop(self, ProgramLoop(sys._getframe().f_back))

    def __next__(self):
        return next(self.items)


class Loop:
    def __init__(self, consumer, loop):
        self.consumer, self.loop = consumer, loop

    def __iter__(self):
        return self

    def __next__(self):
        self.loop.note_request(sys._getframe().f_back)
        return next(self.consumer)

    def __del__(self):
        self.consumer.endings.append(self.loop.ending_when_dropped(sys._getframe().f_back))


def endings(recipe, process):
    results = set()
    for _ in range(REPEATS):
        consumer = Consumer()
        with suppress(ZeroDivisionError):
            recipe(consumer, process)
        results.add(tuple(consumer.endings))
    return results


def test_a_statement_whose_body_raises_was_left():
    assert [recipe for recipe in STATEMENTS if endings(recipe, lambda _: 1 / 0) != {(Ending.LEFT,)}] == []


def test_a_wrapper_that_stops_early_is_recognized():
    assert [recipe for recipe in STOPPING_EARLY if endings(recipe, lambda *_: None) != {(Ending.STOPPED_EARLY,)}] == []
