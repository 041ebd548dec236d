"""Which names the guard of the pytest fixture takes for the real service. These tests only compare strings."""

import pytest
from botocore.loaders import Loader

from tenfold.client.testing.cloud_guard import is_cloud_host


def test_the_domains_of_all_public_partitions_of_aws_are_known():
    partitions = [
        partition for partition in Loader().load_data("partitions")["partitions"] if "iso" not in partition["id"]
    ]
    domains = {partition["outputs"][name] for partition in partitions for name in ("dnsSuffix", "dualStackDnsSuffix")}
    assert len(domains) > 3 and [domain for domain in domains if not is_cloud_host(f"s3.region.{domain}")] == []


@pytest.mark.parametrize(
    ("host", "is_cloud"),
    [("Storage.googleapis.com.", True), ("s3.amazonaws.com.invalid", False), ("notapi.aws", False), ("::1", False)],
)
def test_only_whole_labels_at_the_end_of_a_name_count(host, is_cloud):
    assert is_cloud_host(host) == is_cloud
