"""The relays through which faults of the network reach etcd."""

import asyncio

from tenfold.bench.harness.peers.etcd_faults import EtcdTarget, PeerRelays
from tenfold.bench.harness.peers.servers import HOST
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule


async def echo(reader, writer):
    while line := await reader.readline():
        writer.write(line)
    writer.close()


async def test_a_partition_holds_the_data_of_one_pair_of_nodes_until_it_ends():
    relays = PeerRelays()
    async with asyncio.timeout(20), await asyncio.start_server(echo, HOST, 0) as server:
        ports = await relays.start([server.sockets[0].getsockname()[1]] * 3)
        partition = await EtcdTarget(None, relays, 1.0).add_rule(Rule(Kind.PARTITION, ("e0",), ("e1",)))
        readers, writers = zip(*[await asyncio.open_connection(HOST, ports[0]) for _ in range(2)], strict=True)
        headers = [f"X-Peerurls: http://{HOST}:{port}\r\n".encode() for port in ports[1:]]
        held = asyncio.ensure_future(readers[0].readline())
        writers[0].write(headers[0])
        for _ in range(3):
            writers[1].write(headers[1])
            assert await readers[1].readline() == headers[1]
        assert not held.done()
        await partition.remove()
        assert await held == headers[0]
        for writer in writers:
            writer.close()
        await relays.close()
