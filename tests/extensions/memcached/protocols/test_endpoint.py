"""What only a cluster has: shards, failover, the neighbouring Redis databases, logins and injected faults."""

import asyncio
import socket
from unittest.mock import patch

import pytest
from redis import ResponseError

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import parse_grant
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.limits import MIB
from tenfold.cluster.security.closed_clients import kernel_keeps_owner
from tenfold.extensions.memcached.protocols.memcached import connection
from tenfold.node.placement.leadership_transfer import start_transfer
from tests.cluster.security.closing_client import send_and_close
from tests.extensions.memcached.protocols.memcached_world import MemcachedWorld

KEYS = [b"key%d" % number for number in range(30)]
"""Enough to reach every shard."""


async def test_memcached_and_redis_do_not_disturb_each_other():
    async with MemcachedWorld() as world:
        wire = await world.connect()
        databases = [world.client(db=db, protocol=2) for db in (0, 1, 15)]
        await databases[0].config_set("notify-keyspace-events", "KEA")
        async with databases[0].pubsub() as subscription:
            await subscription.psubscribe("__keyspace@*")
            await subscription.get_message(timeout=None)
            await wire.fill(KEYS)
            assert await wire.send(b"touch key1 -1", b"get key1") == b"TOUCHED\r\nEND\r\n"
            for database in databases:
                assert await database.dbsize() == 0 and await database.set("key0", "redis")
            assert (await subscription.get_message(timeout=None))["channel"] == b"__keyspace@0__:key0"

        assert await wire.send(b"flush_all") == b"OK\r\n" and await wire.tokens(KEYS) == {}
        assert [await database.get("key0") for database in databases] == [b"redis"] * 3
        await wire.fill(KEYS)
        await databases[2].flushall()
        assert len(await wire.tokens(KEYS)) == len(KEYS)
        for command in (("SELECT", 16), ("_MCGET", "key0"), ("EVAL", "return redis.call('_MCGET', 'key0')", 0)):
            with pytest.raises(ResponseError, match=r"(?i)out of range|unknown"):
                await databases[2].execute_command(*command)


async def test_items_expire_and_a_delayed_flush_takes_all_that_were_written_before_its_time():
    async with MemcachedWorld() as world:
        wire, other = await world.connect("n1"), await world.connect("n2")
        await wire.send(b"set short 0 1000 1\r\n1", b"incr short 1", b"set long 0 1000 1\r\nx", b"gat 9000 long")
        await wire.fill(KEYS[:15])
        assert await wire.send(b"flush_all 2000") == b"OK\r\n"
        await other.fill(KEYS[15:])
        await other.send(b"touch key0 0")
        await world.skip_time(1500)
        assert (await other.tokens([*KEYS, b"short", b"long"])).keys() == {*KEYS, b"long"}
        await world.skip_time(1000)
        assert await other.tokens([*KEYS, b"long"]) == {}

        await wire.send(b"flush_all 1000", b"flush_all")  # The second cancels the first.
        await other.fill(KEYS)
        await world.skip_time(2000)
        assert len(await wire.tokens(KEYS)) == len(KEYS)


@pytest.mark.long
async def test_a_handover_keeps_tokens_and_a_crash_neither_repeats_them_nor_cancels_a_delayed_flush():
    async with MemcachedWorld() as world:
        wire = await world.connect()
        await wire.fill(KEYS)
        first_tokens = await wire.tokens(KEYS)
        old_leader = world.leader(1)
        while world.leader(1) in (None, old_leader):
            if world.leader(1) is old_leader:
                start_transfer(old_leader.shards.replicas[1], {*world.nodes})
            await asyncio.sleep(0.1)
        assert await wire.tokens(KEYS) == first_tokens

        await world.until(lambda: world.leader(1), "shard 1 has a leader")
        victim = world.leader(1).config.node
        await (await world.connect(victim)).send(b"flush_all 1000")
        wire = await world.connect(next(name for name in world.nodes if name != victim))
        await world.crash(victim)
        assert (await wire.tokens(KEYS)).items() <= first_tokens.items()
        await wire.fill(KEYS)
        assert len({*first_tokens.values(), *(await wire.tokens(KEYS)).values()}) == 2 * len(KEYS)
        await world.skip_time(1000)
        assert await wire.tokens(KEYS) == {}


@pytest.mark.long
async def test_long_pipelines_keep_their_order_and_memory_stays_within_its_limit():
    async with MemcachedWorld() as world:
        wire = await world.connect()
        await wire.send(*(b"set %b 0 0 1\r\n0" % key for key in KEYS))
        replies = await wire.send(*(b"incr %b 1" % key for key in KEYS * 50))
        assert replies.split() == [b"%d" % count for count in range(1, 51) for _ in KEYS]

        leaving = await world.connect()
        await leaving.send()
        leaving.writer.write(b"incr key0 1 noreply\r\n" * 950)
        leaving.writer.close()
        while b"1000" not in await wire.send(b"get key0"):
            pass

        await world.until(lambda: len(world.engines) == 3, "every node has started its cache")
        for engine in world.engines.values():
            engine.env.memory.limit_bytes = MIB
        await wire.send(*(b"set big%d 0 0 100000\r\n%b" % (number, b"x" * 100_000) for number in range(80)))
        figures = await wire.statistics()
        assert figures["evictions"] >= 50 and MIB // 2 < figures["bytes"] <= figures["limit_maxbytes"] == 3 * MIB
        assert await wire.send(b"stats reset") == b"RESET\r\n" and (await wire.statistics())["incr_hits"] == 0


async def test_single_gets_of_many_clients_are_answered_in_order_with_what_follows_them():
    async with MemcachedWorld() as world:
        wires = {key: await world.connect() for key in KEYS}
        for key, wire in wires.items():
            await wire.send(b"set %b 7 0 %d\r\n%b" % (key, len(key), key))
        for iterations in range(6):  # Some of these make `verbosity` arrive while another node has the `get`.
            for key, wire in wires.items():
                wire.writer.write(b"get %b\r\n" % key)
            for _ in range(iterations):
                await asyncio.sleep(0)
            for wire in wires.values():
                wire.writer.write(b"verbosity 0\r\n")
            for key, wire in wires.items():
                expected = b"VALUE %b 7 %d\r\n%b\r\nEND\r\nOK\r\n" % (key, len(key), key)
                assert await wire.reader.readexactly(len(expected)) == expected

        wire = wires[KEYS[0]]  # A value that looks like such a request is still a value.
        wire.writer.write(b"set a 0 0 5\r\n")
        await wires[KEYS[1]].send()
        wire.writer.write(b"get b\r\n")
        assert await wire.reader.readline() == b"STORED\r\n"
        wire.writer.write(b"get a\r\n")
        wire.writer.write_eof()
        assert await wire.reader.read() == b"VALUE a 0 5\r\nget b\r\nEND\r\n"


@pytest.mark.long
async def test_a_lone_get_of_many_keys_is_answered_like_a_pipelined_one_also_after_a_crash():
    async with MemcachedWorld() as world:
        await world.until(lambda: world.leader(1), "shard 1 has a leader")
        victim = world.leader(1).config.node
        wire = await world.connect(next(name for name in world.nodes if name != victim))

        async def get_alone(keys):
            wire.writer.write(b"get " + b" ".join(keys) + b"\r\n")
            return await wire.reader.readuntil(b"END\r\n")

        await wire.fill(KEYS)
        await wire.send(b"set empty 9 0 0\r\n", b"set expired 0 -1 1\r\nx", b"set big 0 0 %d\r\n%b" % (MIB, b"x" * MIB))
        small = [b"missing", *KEYS, b"empty", b"expired", b"tab\tkey", b"key3"]
        for keys, hits in ((small, len(KEYS) + 2), ([*small, b"big", b"big"], len(KEYS) + 4)):
            expected = await wire.send(b"get " + b" ".join(keys))
            await wire.send(b"stats reset")
            assert await get_alone(keys) == expected
            figures = await wire.statistics()
            assert (figures["get_hits"], figures["get_misses"]) == (hits, 3)

        await world.crash(victim)
        assert set((await get_alone(KEYS)).splitlines()) <= set(expected.splitlines())  # Some items are lost.
        await wire.fill(KEYS)
        assert (await get_alone(KEYS)).count(b"VALUE") == len(KEYS)


async def test_lone_sets_of_many_clients_take_effect_before_what_follows_them():
    async with MemcachedWorld() as world:
        wires = {key: await world.connect() for key in KEYS}
        await asyncio.gather(*(wire.send() for wire in wires.values()))
        for iterations in range(6):  # Some of these make the `get` arrive while another node has the `set`.
            for key, wire in wires.items():
                wire.writer.write(b"set %b %d 0 2\r\n\r\n\r\n" % (key, iterations))
            for _ in range(iterations):
                await asyncio.sleep(0)
            for key, wire in wires.items():
                wire.writer.write(b"get %b\r\n" % key)
            for key, wire in wires.items():
                expected = b"STORED\r\nVALUE %b %d 2\r\n\r\n\r\nEND\r\n" % (key, iterations)
                assert await wire.reader.readuntil(b"END\r\n") == expected


async def test_a_lone_get_is_not_answered_by_a_leader_without_its_lease():
    async with MemcachedWorld(nodes=1, shards=1) as world:
        wire = await world.connect()
        await wire.fill([b"a"])
        with patch.object(world.engines["n1"].leases, "leased_state", return_value=None) as leased_state:
            wire.writer.write(b"get a\r\n")
            reply = asyncio.ensure_future(wire.reader.readuntil(b"END\r\n"))
            await world.until(lambda: reply.done() or leased_state.call_count > 3, "the request waits for the lease")
            assert not reply.done()
        assert await reply == b"VALUE a 0 1\r\nx\r\nEND\r\n"


async def test_a_first_client_may_leave_before_the_protocol_has_started():
    async with MemcachedWorld(nodes=1, shards=1) as world:
        with socket.create_connection(("127.0.0.1", world.endpoints["n1"].ports["memcached"])) as client:
            send_and_close(client, b"set a 0 0 1 noreply\r\nx\r\n")
        wire = await world.connect()
        while (await wire.statistics())["curr_connections"] > 1:
            pass
        assert bool(await wire.tokens([b"a"])) == kernel_keeps_owner()


async def test_a_client_that_does_not_read_is_not_served_until_it_does():
    async with MemcachedWorld(nodes=1, shards=1) as world:
        wire, observer = await world.connect(), await world.connect()
        await wire.send(b"set big 0 0 %d\r\n%b" % (MIB, b"x" * MIB))
        wire.writer.transport.pause_reading()
        wire.writer.write(b"get" + b" big" * 40 + b"\r\n")
        wire.writer.write_eof()
        for _ in range(100):
            served = (await observer.statistics())["get_hits"]
        assert 0 < served < 40
        wire.writer.transport.resume_reading()
        assert (await wire.reader.read()).count(b"VALUE") == 40


def login(user_and_secret, key=b"auth"):
    return b"set %b 0 0 %d\r\n%b" % (key, len(user_and_secret), user_and_secret)


async def test_another_user_must_log_in_and_a_credential_has_only_its_grants():
    async with MemcachedWorld(nodes=1, shards=1) as world:
        owner = await world.connect()
        await owner.fill([b"app:a", b"private"])
        credential = Credential("app", "word", [parse_grant("write:memcached:app:")])
        world.nodes["n1"].access.replace([credential])
        with patch.object(connection, "identify_client", return_value=False):
            for request in (b"get private", b"flush_all", b"set a 0 0 1\r\nx", login(b"tenfold wrong")):
                stranger = await world.connect()
                stranger.writer.write(request + b"\r\n")
                assert (await stranger.reader.readline()).startswith(b"CLIENT_ERROR"), request
            stranger = await world.connect()
            assert await stranger.send(login(b"tenfold secret", key=b"any")) == b"STORED\r\n"
            assert (await stranger.tokens([b"any", b"a", b"private"])).keys() == {b"private"}

        restricted = await world.connect()  # A login also restricts the cluster's own user.
        assert await restricted.send(login(b"app word"), b"append app:a 0 0 1\r\ny") == b"STORED\r\n" * 2
        for request in (b"get app:a private", b"gat 1 private", b"delete private", b"flush_all", b"stats"):
            assert (await restricted.send(request)).startswith(b"CLIENT_ERROR"), request
        assert (await owner.tokens([b"auth", b"app:a", b"private"])).keys() == {b"app:a", b"private"}
        restricted.writer.write(b"get private\r\n")  # It arrives alone, as those do that take the shortcut.
        assert (await restricted.reader.readline()).startswith(b"CLIENT_ERROR")
        credential.revoke()
        assert await restricted.reader.read() == b""
        assert b"under another key" in await (await world.connect()).send_last(login(b"Bearer token"))


async def test_a_set_that_runs_out_of_memory_removes_the_old_value():
    """Memcached 1.6 with `-M` does so for `set` alone."""
    async with MemcachedWorld(nodes=1, shards=1) as world:
        wire = await world.connect()
        await wire.send(b"set a 0 0 1\r\n0")
        for command, kept in (("replace", b"VALUE a 0 1\r\n0\r\n"), ("set", b"")):
            world.nodes["n1"].faults.add(Rule(Kind.THROTTLE, id=command, protocol="memcached", op=command))
            assert (await wire.send(command.encode() + b" a 0 0 1\r\n1")).startswith(b"SERVER_ERROR out of memory")
            assert await wire.send(b"get a") == kept + b"END\r\n"


async def test_faults_are_injected_and_counted():
    async with MemcachedWorld(nodes=1, shards=1) as world:
        node = world.nodes["n1"]
        wire = await world.connect()
        await wire.send(b"set a 0 0 1\r\n0", b"set b 0 0 1\r\n0")
        node.faults.add(Rule(Kind.THROTTLE, id="1", protocol="memcached", op="incr", resource="a"))
        node.faults.add(Rule(Kind.LOSE_REPLY, id="2", protocol="memcached", op="append"))
        refusal, answer = (await wire.send(b"incr a 1", b"incr b 1")).splitlines()
        assert refusal.startswith(b"SERVER_ERROR out of memory") and answer == b"1"
        assert await wire.send_last(b"decr b 1", b"append a 0 0 1\r\n7") == b"0\r\n"
        wire = await world.connect()
        assert await wire.send(b"get a") == b"VALUE a 0 2\r\n07\r\nEND\r\n"
        counters = node.requests["memcached"]
        counts = {name: (sum(counters[name].counts), counters[name].errors) for name in ("set", "incr", "append")}
        assert counts == {"set": (2, 0), "incr": (2, 1), "append": (1, 1)}
