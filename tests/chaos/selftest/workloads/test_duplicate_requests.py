"""The outcome of a request that a workload sends twice at once."""

import asyncio
from types import SimpleNamespace

import pytest

from tenfold.chaos.selftest.services.stream.workload import StreamChannel
from tenfold.chaos.selftest.workloads.generic.clients import combined_error
from tenfold.cluster.errors import Code, TenfoldError


def test_a_defect_in_one_copy_is_not_hidden_by_the_success_of_the_other():
    outcomes = [KeyError("a defect"), "a result"]

    async def run(op):
        outcome = outcomes.pop()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    with pytest.raises(KeyError):
        asyncio.run(StreamChannel._run_twice(SimpleNamespace(_run=run), None))


def test_a_failure_is_definite_only_if_every_copy_failed_definitely():
    definite = TenfoldError(Code.NOT_LEADER)
    indefinite = TenfoldError(Code.UNKNOWN_OUTCOME)
    assert combined_error([definite, indefinite]) is indefinite
    assert combined_error([definite, definite]) is definite
