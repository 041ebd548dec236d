"""S3 shares the probes of blobs."""

from tenfold.chaos.selftest.service import scenarios_by_workload


def test_workloads_of_one_service_run_its_probes_once():
    probes = scenarios_by_workload(["s3", "blob"])
    assert probes["blob"] and not probes["s3"] and scenarios_by_workload(["s3"])["s3"] == probes["blob"]
