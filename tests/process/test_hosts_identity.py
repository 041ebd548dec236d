"""Hosts change and exchange their addresses on a real network, as containers do after a restart."""

import os
from contextlib import suppress

from tenfold import TenfoldError
from tests.process.hosts.lab import isolated
from tests.waiting import until


@isolated
async def test_names_that_follow_their_hosts_late_mislead_neither_clients_nor_commands(lab):
    """After tikv/client-go#455."""
    lab.names({"h1.test": 1, "h2.test": 2, "h3.test": 3})
    client = await lab.found(options="--shards 3 --protocols s3", advertise=lambda host: f"h{host}.test:7400")
    content = os.urandom(1_000_000)
    await client.blob.create("bucket")
    await client.blob.put("bucket", "before", content)
    for host, number in ((2, 3), (3, 2)):
        lab.kill(host)
        lab.renumber(host, number)
    lab.serve(2)
    lab.serve(3)

    async def status_explains():
        _, output = await lab.cli("status --json", via=(1,))
        return "the address of n2 leads to n3" in output and "the address of n3 leads to n2" in output

    await until(status_explains)
    with suppress(TenfoldError):  # This connects the client to the wrong nodes.
        await client.kv.count("", deadline_s=4)
    code, output = await lab.cli("stop n2", via=(1,))
    assert code and lab.runs(3), output

    lab.names({"h1.test": 1, "h2.test": 3, "h3.test": 2})
    await lab.ready(1, 2, 3)
    lab.kill(1)  # Only the two that were confused are left.
    assert await client.kv.count("") == 0
    await client.blob.put("bucket", "after", content)


@isolated
async def test_hosts_that_all_have_new_addresses_find_each_other_through_join(lab):
    """After rqlite/rqlite#1293."""
    client = await lab.found()
    await client.kv.put("key", "value")
    await client.close()
    for host in (1, 2, 3):
        lab.kill(host)
        lab.renumber(host, 20 + host)
    for host in (1, 2, 3):
        lab.serve(host, f"--join {lab.address(21)}", advertise=lab.address(20 + host))
    client = await lab.ready(21, 22, 23)
    assert (await client.kv.get("key")).value == b"value"
