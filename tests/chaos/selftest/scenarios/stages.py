"""Stages without a cluster."""

from unittest.mock import AsyncMock, MagicMock

from tenfold.chaos.selftest.scenarios.stage import Stage


def mock_stage(client=None, recorder=None, **fields):
    """Return a stage of one shard, all of whose clients are `client`."""
    return Stage(recorder or MagicMock(), lambda deadline_s: client or AsyncMock(), shards=1, seed=1, **fields)
