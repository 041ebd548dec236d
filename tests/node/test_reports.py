"""The reports that a node's parts register."""

from tenfold.node.status import Reports
from tenfold.proto.gen.node_pb2 import StatusReply


def test_the_reports_of_all_parts_are_merged():
    reports = Reports()
    reports.status["files"] = lambda: StatusReply(files=3)
    reports.status["protocols"] = lambda: StatusReply(behind=["sqs", "redis"])
    reports.not_ready["protocols"] = lambda: ["redis", "kafka"]
    reports.counters["log"] = lambda: {"rounds": 2}
    reports.counters["relay"] = lambda: {"relayed": 0}
    expected = StatusReply(files=3, behind=["kafka", "redis", "sqs"], counters={"rounds": 2, "relayed": 0})
    assert reports.collect_status() == expected
