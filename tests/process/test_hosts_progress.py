"""Slow links, lost packets and firewalls on a real network."""

import os

from tests.process.hosts.lab import isolated
from tests.waiting import until

LARGE = os.urandom(1_000_000)


def bytes_received(lab, host):
    return int(lab.sh(host, "grep eth0 /proc/net/dev").split()[1])


async def shard_rows(lab):
    _, ring = await lab.cli("ring")
    return [row for row in ring.splitlines() if row[:1].isdigit()]


@isolated
async def test_large_values_cross_a_slow_link_once_and_cost_no_lock(lab):
    client = await lab.found(3, "--shards 1 --protocols none")
    await client.stream.create("events", partitions=1)
    await client.kv.put("key", LARGE)  # The kernel's buffers grow.
    await client.kv.get("key")
    held = await client.lock.acquire("lock", ttl=4)
    lab.limit(0, "2mbit")
    before = bytes_received(lab, 0)
    await client.kv.put("key", LARGE)
    assert (await client.kv.get("key")).value == LARGE
    await client.queue.send("jobs", LARGE)
    assert (await client.queue.receive("jobs")).body == LARGE
    await client.stream.produce("events", LARGE)
    assert (await client.stream.read("events", 0, 0, wait=1))[0].value == LARGE
    assert not held.lost
    assert bytes_received(lab, 0) - before < 4 * len(LARGE)


@isolated
async def test_an_upload_survives_pings_that_wait_behind_it(lab):
    """With a fixed send buffer, every ping waits behind the whole object. The source is grpc#22963."""
    lab.sh(0, "sysctl -qw net.ipv4.tcp_wmem='4194304 4194304 4194304'")
    client = await lab.found()
    await client.blob.create("bucket")
    lab.limit(0, "2mbit")
    await client.blob.put("bucket", "object", LARGE)
    assert await client.blob.get("bucket", "object") == LARGE


@isolated
async def test_the_majority_takes_over_from_a_host_that_loses_full_packets(lab):
    client = await lab.found(3, "--shards 1 --protocols none")
    await client.kv.put("key", bytes(3000))
    leader = client._context.router.leader(1)
    lab.drop(int(leader[1:]), "ip length > 1400")
    await client.kv.put("key", bytes(3000), deadline_s=20)


@isolated
async def test_a_repair_passes_over_a_node_behind_a_firewall(lab):
    await lab.found(3, "--shards 3 --protocols none --repair-after 5")
    lab.rule(f"ip daddr {lab.ip(4)} tcp dport 7400")
    for host in 4, 5:
        lab.serve(host, f"--join {lab.address(1)} --name n{host}")
    await until(lambda: all("peer up" in lab.log(host) for host in (4, 5)), 60)
    lab.kill(3, wipe=True)

    async def is_repaired():
        rows = await shard_rows(lab)
        return rows and all("n5" in row and "n3" not in row for row in rows)

    await until(is_repaired, 60)
    code, text = await lab.cli("node remove n4 --drain")
    assert code == 0, text
