"""s5cmd copies, moves and synchronises objects, before and after the leader of the bucket's shard dies."""

from functools import partial

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import kill_leader, output_of

pytestmark = pytest.mark.compatibility
NAMES = ("a b", "a+b", "a%20b", "ü & +")


async def test_keys_with_spaces_and_plus_signs_keep_their_content(tmp_path):
    (tmp_path / "up").mkdir()
    for name in NAMES:
        (tmp_path / "up" / name).write_text(name)
    async with LocalCluster(nodes=3, shards=1, protocols=["s3"]) as cluster:
        s5cmd = partial(output_of, cluster, "s5cmd", "--endpoint-url", cluster.env()["AWS_ENDPOINT_URL"])
        await s5cmd("mb", "s3://files")
        await s5cmd("sync", f"{tmp_path}/up/", "s3://files/first/")
        await s5cmd("cp", "s3://files/first/*", "s3://files/second/")
        await kill_leader(cluster)
        await s5cmd("mv", "s3://files/second/a b", "s3://files/moved")
        assert await s5cmd("cat", "s3://files/moved") == "a b"
        await s5cmd("sync", "s3://files/second/*", f"{tmp_path}/down/")
    assert {file.name: file.read_text() for file in (tmp_path / "down").iterdir()} == {name: name for name in NAMES[1:]}
