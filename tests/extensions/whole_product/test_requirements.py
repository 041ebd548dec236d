"""Missing libraries are named together."""

import sys

import pytest

from tenfold.chaos.selftest.workloads.requirements import require_libraries
from tenfold.cluster.errors import TenfoldError


def test_one_command_installs_all_missing_libraries(monkeypatch):
    for module in ("boto3", "confluent_kafka", "kazoo"):
        monkeypatch.setitem(sys.modules, module, None)
    require_libraries(["kv", "lock"])
    with pytest.raises(TenfoldError, match=r"boto3 for sqs, s3; .* pip install .*boto3 confluent-kafka$"):
        require_libraries(["kv", "sqs", "s3", "kafka", "redis"])
