"""`stream describe` names the partitions that share a shard or a leader."""

from tenfold.client.cli.commands.stream.describe import describe_spread


def test_only_shared_shards_and_leaders_are_listed():
    assert describe_spread([7, 2, 7, 5], ["n1", "n2", "n1", "n1"]).splitlines() == [
        "The 4 partitions are in 3 shards, led by 2 nodes.",
        "Partitions 0 and 2 share shard 7.",
        "Partitions 0, 2 and 3 share the leader n1.",
    ]


def test_a_single_partition_does_not_spread():
    assert describe_spread([7], ["n2"]) == "The topic has one partition, so n2 handles all of its writes."
