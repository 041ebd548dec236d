"""An exception that nothing catches is a violation only if the code under test is to blame."""

import pytest

from tenfold.chaos.selftest.sim.run import Further, Options, Run
from tenfold.chaos.selftest.sim.runtime.blame import is_failure_of_harness
from tenfold.chaos.selftest.sim.workloads.base import NO_PROBES, NOT_PASSED
from tenfold.cluster.errors import Code, TenfoldError

HARNESS, CLIENT, BUG = "tenfold.chaos.selftest.sim.x", "tenfold.client.x", "tenfold.chaos.selftest.bugs.log"


def raising(error, modules):
    """Return a function that raises `error` through a frame of each module, from the outermost to the innermost."""
    module, *inner = modules
    scope = {"__name__": module, "error": error, "inner": inner and raising(error, inner)}
    exec("def call():\n    if inner: inner()\n    raise error", scope)
    return scope["call"]


@pytest.mark.parametrize(
    ("error", "modules", "is_of_harness"),
    [
        (KeyError(), [HARNESS], True),
        (KeyError(), ["asyncio.events", "tenfold.extensions.kafka.checks.x"], True),
        (TenfoldError(Code.UNAVAILABLE), [HARNESS, CLIENT], True),
        (TenfoldError(Code.INTERNAL), [HARNESS, CLIENT], False),
        (TenfoldError(Code.UNAVAILABLE), [CLIENT, HARNESS], False),
        (KeyError(), [HARNESS, CLIENT], False),
        (KeyError(), [HARNESS, "my_workload"], False),
        (TenfoldError(Code.UNAVAILABLE), [HARNESS, "my_workload", CLIENT], False),
        (IndexError(), [HARNESS, "random"], True),
        (IndexError(), [HARNESS, CLIENT, "random"], False),
        (KeyError(), [BUG], False),
        (AssertionError(), [HARNESS], False),
    ],
)
def test_the_traceback_shows_who_is_to_blame(error, modules, is_of_harness):
    with pytest.raises(type(error)):
        raising(error, modules)()
    without_this_test = error.with_traceback(error.__traceback__.tb_next)
    assert is_failure_of_harness(without_this_test) == is_of_harness


@pytest.mark.long
@pytest.mark.parametrize(("module", "verdict"), [(HARNESS, "crash"), (CLIENT, "violation")])
def test_a_callback_that_raises_gives_a_verdict_by_its_owner(module, verdict):
    run = Run(Options(1, 0.5, nodes=3, shards=1, schedule=(), scenarios=Further.AFTERWARDS))
    run._schedule_faults = lambda: run.loop.call_soon(raising(KeyError("planted"), [module]))
    result = run.execute()
    assert result.verdict == verdict and "planted" in result.reasons[0]
    assert any(row.result == "violated" for row in result.guarantees) == (verdict == "violation")
    evidence = {row.evidence for row in result.guarantees}
    assert NO_PROBES not in evidence and (NOT_PASSED in evidence or verdict == "crash")
