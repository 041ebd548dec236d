"""Runs each fuzz target without atheris: on its seeds, on seeded mutations of them, and on past findings."""

import importlib
import random

import pytest

from tests.fuzz.inputs import TARGET_MODULES, TARGET_NAMES, mutate


def load_target(name):
    return importlib.import_module(TARGET_MODULES[name])


@pytest.mark.parametrize("count", [30, pytest.param(600, marks=pytest.mark.long)])
@pytest.mark.parametrize("name", TARGET_NAMES)
def test_the_properties_hold_for_seeds_and_their_mutations(name, count):
    target = load_target(name)
    seeds = target.seeds()
    draw = random.Random(1)
    mutations = [mutate(draw, seeds, target.DICTIONARY)[: target.INPUT_BYTES_MAX] for _ in range(count)]
    for data in seeds + mutations:
        try:
            target.check(data)
        except BaseException as error:
            error.add_note(f"input: {data!r}")
            raise


@pytest.mark.parametrize(
    ("name", "data"),
    [
        pytest.param(name, data, id=finding)
        for name in TARGET_NAMES
        for finding, data in getattr(load_target(name), "FINDINGS", {}).items()
    ],
)
def test_the_properties_hold_for_an_input_that_once_broke_them(name, data):
    load_target(name).check(data)
