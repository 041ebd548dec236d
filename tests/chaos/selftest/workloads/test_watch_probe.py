"""A watch that has fallen behind the change feed is no occasion, but any other error remains a question."""

from unittest.mock import MagicMock

import pytest

from tenfold.chaos.selftest.workloads.kv.probes import watch_through_failover
from tenfold.chaos.selftest.workloads.probes.trial import NoOccasion
from tenfold.cluster.errors import Code, TenfoldError


@pytest.mark.parametrize(("code", "outcome"), [(Code.COMPACTED, NoOccasion), (Code.INVALID_CURSOR, TenfoldError)])
async def test_only_a_compacted_feed_excuses_a_watch(code, outcome):
    trial = MagicMock()
    trial.client.kv.watch.side_effect = TenfoldError(code)
    with pytest.raises(outcome):
        await watch_through_failover(trial)
