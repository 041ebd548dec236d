"""The Redis endpoint on real nodes in one process: authentication, ordering, blocking, locks and failover."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from functools import partial
from unittest.mock import Mock, patch

import pytest
import redis.asyncio as redis

from tenfold.client.cache import Settings
from tenfold.node.engines.cache.commands.table import TABLE
from tenfold.node.engines.cache.engine import CacheEngine
from tenfold.node.engines.cache.peer_connection import PeerConnection
from tenfold.node.engines.cache.reply import NOT_LEADER, Context, PendingReply, wait_for_reply
from tenfold.node.engines.cache.resp import decode
from tenfold.node.engines.cache.sharding import link
from tenfold.node.engines.cache.sharding.shard_state import BlockedClient
from tenfold.node.engines.cache.transactions.locks import LOCK_TTL_S, KeyLocks
from tenfold.node.placement.leadership_transfer import start_transfer
from tenfold.node.protocols.redis import stream as wire
from tests.node.protocols.redis.redis_world import World
from tests.node.protocols.redis.streams import stream_to


@pytest.mark.long
@pytest.mark.parametrize("db", [0, 1])
async def test_commands_on_all_keys_wake_quiescent_shards(db):
    async with asyncio.timeout(60), World(shards=6) as world:
        client = world.client(db=db)
        await client.mset({f"key {n}": n for n in range(50)})

        async def wait_until_quiescent():
            await world.until(lambda: world.quiescent, "nothing happens")

        for command, expected in (
            (lambda: client.dbsize(), 50),
            (lambda: client.keys("key 4*"), 11),
            (lambda: client.scan(count=1000), 2),
            (lambda: client.flushall(), True),
            (lambda: client.dbsize(), 0),
        ):
            await wait_until_quiescent()
            async with asyncio.timeout(2):
                reply = await command()
            assert (len(reply) if isinstance(reply, list | tuple) else reply) == expected


@pytest.mark.long
async def test_a_link_that_reaches_another_node_executes_nothing():
    world = World()
    world.secret = ""  # Its commands would then also pass as those of a client.
    async with asyncio.timeout(30), world:
        client = world.client()
        assert await client.get("key") is None
        engine = world.engines["n1"]
        await world.until(lambda: len(engine.env.peers.protocol_ports) == 2, "both peers have said hello")
        misled = link.PeerLink(engine.links, "n2")
        pending = misled.send(Context(), [b"SET", b"key", b"value"], PendingReply())
        await engine.links.connect(misled, "127.0.0.1", world.port("n3"))
        assert await wait_for_reply(pending) == NOT_LEADER
        assert await world.client("n3").get("key") is None


async def test_a_wrong_secret_and_http_requests_are_rejected():
    async with asyncio.timeout(30), World() as world:
        with pytest.raises(redis.AuthenticationError):
            await world.client(password=None).get("key")
        with pytest.raises(redis.AuthenticationError):
            await world.client(password="other").get("key")
        assert await world.client(username="tenfold", protocol=2).get("key") is None
        reader, writer = await asyncio.open_connection("127.0.0.1", world.endpoints["n1"].ports["redis"])
        writer.write(b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nAUTH secret\r\nSET key 1\r\n")
        with suppress(ConnectionResetError):
            assert not await reader.read()
        assert await world.client().get("key") is None


async def test_an_invalid_command_is_rejected_and_changes_nothing():
    async with asyncio.timeout(30), World() as world:
        client = world.client(db=1)
        await client.rpush("list", b"x" * 600_000)
        for command, message in (
            (("RPUSH", "list", b"x" * 1_048_577), "at most 1048576"),
            (("SET", "new", b"x" * 1_048_577), "at most 1048576"),
            (("SETRANGE", "new", 1 << 40, b"x"), "at most"),
            (("EXPIRE", "list", 1 << 60), "invalid expire time"),
            (("GETEX", "list", "EX", 1, "PX", 1), "syntax"),
            (("CONFIG", "SET", "maxmemory", 1), "CONFIG SET is not supported"),
            (("MOVE", "list", 2), "unknown command"),
            (("_RESTORE", "list", ""), "unknown command"),
        ):
            with pytest.raises(redis.ResponseError, match=message):
                await client.execute_command(*command)
        with pytest.raises(redis.ResponseError, match="unknown command"):
            await client.pipeline().execute_command("_RESTORE", "list", "").execute()
        assert await client.llen("list") == 1 and await client.dbsize() == 1 and await client.ttl("list") == -1


@pytest.mark.long
async def test_a_script_in_a_transaction_runs_in_order():
    async with asyncio.timeout(30), World() as world:
        client = world.client()
        get = ("return redis.call('GET', KEYS[1])", 1, "key")
        with pytest.raises(redis.WatchError):
            async with client.pipeline() as pipe:
                await pipe.watch("key")
                await client.set("key", 0)
                pipe.multi()
                await pipe.eval(*get).set("key", 9).execute()
        async with client.pipeline() as pipe:
            assert await pipe.set("key", 1).eval(*get).delete("key").eval(*get).execute() == [True, b"1", 1, None]


async def test_a_subscriber_receives_by_channel_and_pattern_until_it_unsubscribes():
    async with asyncio.timeout(30), World() as world, world.client().pubsub() as subscriber:

        async def message_types(count):
            return [(await subscriber.get_message(timeout=None))["type"] for _ in range(count)]

        await subscriber.subscribe("news")
        await subscriber.psubscribe("n*", "other*")
        assert await message_types(3) == ["subscribe", "psubscribe", "psubscribe"]
        assert await world.client("n2").publish("news", 1) == 2 and await message_types(2) == ["message", "pmessage"]
        await subscriber.punsubscribe()
        assert await message_types(2) == ["punsubscribe"] * 2 and await world.client("n2").publish("news", 2) == 1


async def test_a_rejected_write_also_fails_the_commands_that_saw_it():
    """A command between a write and its rejection by the log ran on a value that was never committed."""
    async with asyncio.timeout(30), World(shards=1) as world:
        await world.client(db=1).set("key", "kept")
        leader = world.leader(1)
        replica = leader.shards.replicas[1]
        engine = CacheEngine(world.endpoints[leader.config.node])
        await engine.leases.wait_for_lease(1)
        limits = replica.limits
        replica.proposals._limits = replace(replica.limits, proposals_pending_max=0)
        first = engine.router.serve(Context(db=1), [b"SET", b"key", b"lost"])
        await asyncio.sleep(0)  # The log has rejected it, and the keyspace does not know yet.
        replica.proposals._limits = limits
        second = engine.router.serve(Context(db=1), [b"APPEND", b"key", b"!"])
        for reply in first, second:
            with pytest.raises(ConnectionError):
                await wait_for_reply(reply)
        assert await world.client(db=1).get("key") == b"kept"


@pytest.mark.long
async def test_blocked_clients_are_woken_at_once():
    async with asyncio.timeout(30), World() as world:
        client = world.client()
        other = world.client("n2")
        first = await client.xadd("results", {"a": 1})
        waiting = asyncio.ensure_future(client.xread({"results": first, "none": 0}, block=20_000))
        newest = asyncio.ensure_future(world.client().xread({"later": "+"}, block=20_000))
        popping = asyncio.ensure_future(world.client("n3").bzmpop(20, 2, ["none", "scores"], min=True))
        assert not await client.xread({"results": first}) and not await client.exists("scores")  # both have begun
        async with asyncio.timeout(2):
            second = await other.xadd("results", {"b": 2})
            await other.zadd("scores", {"one": 1})
            assert await waiting == [[b"results", [(second, {b"b": b"2"})]]]
            assert await popping == [b"scores", [[b"one", b"1"]]]
            third = await other.xadd("later", {"c": 3})
            assert await newest == [[b"later", [(third, {b"c": b"3"})]]]


async def test_a_blocked_client_ignores_a_value_of_another_type():
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world:
        client = world.client()
        await client.ping()
        popping = asyncio.ensure_future(world.client().blpop("key", 20))
        await world.until(lambda: world.blocked_clients(0, b"key") == 1, "it waits")
        await client.set("key", 1)
        with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
            await client.blpop("key", 20)
        await client.pipeline().delete("key").rpush("key", "element").execute()
        assert tuple(await popping) == (b"key", b"element")


async def test_a_command_on_a_locked_key_runs_as_soon_as_it_is_unlocked():
    async with asyncio.timeout(30), World(shards=1) as world:
        engine = CacheEngine(world.endpoints[world.leader(1).config.node])
        state = await engine.leases.wait_for_lease(1)
        state.locks[0, b"key"] = b"somebody"
        reply = engine.router.serve(Context(), [b"SET", b"key", b"1"])
        state.unlock([(0, b"key")], b"somebody")
        async with asyncio.timeout(2):
            assert await wait_for_reply(reply) == b"+OK\r\n"


async def test_the_fast_path_respects_watches_waiters_and_ttls():
    async with asyncio.timeout(30), World(shards=1) as world:
        engine = CacheEngine(world.endpoints[world.leader(1).config.node])
        state = await engine.leases.wait_for_lease(1)
        waiting = BlockedClient(b"")
        space = state.space(0)

        async def ask(*words):
            return decode(await engine.router.execute(Context(), list(words)))

        assert await ask(b"SET", b"key", b"1") == b"OK"
        watched = state.watch(0, b"key")
        state.blocked_clients[0, b"key"] = [waiting]
        assert await ask(b"SET", b"key", b"2") == b"OK"
        assert await wait_for_reply(waiting) and state.watch(0, b"key") != watched
        state.watched.clear()
        engine.env.memory.pool(0, Settings(ttl_ms=60_000))
        assert await ask(b"SET", b"key", b"3") == b"OK" and space.expiry_ms(b"key") is not None
        assert await ask(b"GET", b"key") == b"3"
        watched = state.watch(0, b"key")
        space.expiries[b"key"] = 1
        assert await ask(b"GET", b"key") is None and state.watch(0, b"key") != watched


@pytest.mark.parametrize("db", [0, 1])
@pytest.mark.long
async def test_replies_of_several_nodes_come_in_their_order(db):
    async with asyncio.timeout(30), World(shards=6) as world:
        pipe = world.client(db=db).pipeline(transaction=False)
        for number in range(100):
            pipe.set(f"key {number}", number).incr(f"key {number}").get(f"key {number}").lpop(f"key {number}")
        replies = await pipe.execute(raise_on_error=False)
        assert replies[:3] == [True, 1, b"1"] and isinstance(replies[3], redis.ResponseError)
        assert [replies[at : at + 3] for at in range(0, 400, 4)] == [[True, n + 1, b"%d" % (n + 1)] for n in range(100)]


async def test_the_locks_of_a_dead_node_are_released_at_once():
    """The locks that it was still waiting for are not granted."""
    async with asyncio.timeout(30), World(shards=1) as world:
        leader = world.leader(1).config.node
        other = CacheEngine(world.endpoints[next(name for name in world.endpoints if name != leader)])
        await other.links.call_node(leader, Context().with_lock_token(b"first"), [b"_LOCK", b"key"])
        late = asyncio.ensure_future(
            other.links.call_node(leader, Context().with_lock_token(b"late"), [b"_LOCK", b"key"])
        )
        assert await other.router.query(Context(), [b"GET", b"another"]) is None  # So the request before has arrived.
        other.links.by_node[leader].transport.abort()
        async with asyncio.timeout(2):
            assert await world.client(leader).set("key", 1)
        with pytest.raises(ConnectionError):
            await late


@pytest.mark.parametrize(
    ("sent", "message"),
    [
        (b"*1\r\n:1\r\n", b"expected '$', got ':'"),
        (b"*2000000000\r\n", b"invalid multibulk length"),
        (b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$4000000000\r\n", b"invalid bulk length"),
        (b'SET a "b\r\n', b"unbalanced quotes in request"),
    ],
)
async def test_a_protocol_error_ends_the_connection(sent, message, monkeypatch):
    monkeypatch.setattr(wire, "LINGER_S", 3600)  # The client must see EOF before the socket is closed.
    async with asyncio.timeout(30), World() as world:
        reader, writer = await asyncio.open_connection("127.0.0.1", world.endpoints["n1"].ports["redis"])
        writer.write(sent)
        assert await reader.read() == b"-ERR Protocol error: %b\r\n" % message
        writer.close()


@pytest.mark.parametrize(
    ("pieces", "commands"),
    [
        ([b"*2\r\n$4\r\nECHO\r\n$11\r\n", b"*20261224\r\n", b"\r\n"], [[b"ECHO", b"*20261224\r\n"]]),
        ([b"*2\r\n$4\r\nECHO\r\n$7\r\na\r\nPING\r\n"], [[b"ECHO", b"a\r\nPING"]]),
        ([b"*2\r\n$4\r\nAUTH\r\n$1\r\na\r\nPING\r\nPI", b"NG\r\n"], [[b"AUTH", b"a"], [b"PING"], [b"PING"]]),
        ([b"*", b"2\r\n$", b"4\r\nECHO\r\n$", b"1\r\na\r\n"], [[b"ECHO", b"a"]]),
        ([b"""SET "a b\\x41\\n" 'it\\'s' ""\r\n"""], [[b"SET", b"a bA\n", b"it's", b""]]),
        ([b"*0\r\n*1\r\n$4\r\nPING\r\n"], [[b"PING"]]),
    ],
    ids=[
        "a value like a header",
        "a value of lines",
        "lines after an array",
        "cut after a mark",
        "quotes",
        "an empty array",
    ],
)
def test_commands_are_parsed_however_the_input_is_split(pieces, commands):
    parsed = []
    stream = stream_to(parsed.append)
    stream.connection_made(Mock(is_closing=lambda: False))
    for piece in pieces:
        stream.data_received(piece)
    assert parsed == commands


@pytest.mark.long
async def test_nodes_without_a_replica_find_the_leader_after_the_first_replica_dies():
    async with asyncio.timeout(90), World(nodes=5, shards=5) as world:
        clients = [world.client(name, db=db) for name in ("n2", "n3", "n4", "n5") for db in (0, 1)]
        firsts = {world.nodes["n2"].map.shard(shard).replicas[0].node for shard in range(1, 6)}
        assert "n1" in firsts
        await asyncio.gather(world.endpoints.pop("n1").close(), world.stop("n1"))
        await world.until(lambda: all(map(world.leader, range(1, 6))), "every shard has a leader")
        async with asyncio.timeout(30):
            for client in clients:
                for number in range(20):
                    await client.set(f"key {number}", number)
                assert await client.mget([f"key {number}" for number in range(20)]) == [b"%d" % n for n in range(20)]
                assert await client.dbsize() == 20


@pytest.mark.long
async def test_the_next_leader_takes_over_the_cached_keys():
    async with asyncio.timeout(60), World(shards=6) as world:
        await world.client("n2").mset({f"key {n}": n for n in range(100)})
        await asyncio.gather(world.endpoints.pop("n1").close(), world.stop("n1"))
        assert await world.client("n2").mget(f"key {n}" for n in range(100)) == [b"%d" % n for n in range(100)]


@pytest.mark.long
async def test_cached_keys_survive_short_lived_leaders():
    """Each hands its leadership on before it has fetched all keys, or any."""
    async with asyncio.timeout(60), World() as world:
        client = world.client()
        keys = [f"key {number}" for number in range(2000)]
        await client.mset(dict.fromkeys(keys, 1))
        for _ in range(8):
            old = world.leader(1)
            start_transfer(old.shards.replicas[1], {*world.nodes})
            await world.until(lambda old=old: world.leader(1) not in (None, old), "another leads")
        assert None not in await client.mget(keys)


@pytest.mark.long
async def test_lmove_across_nodes_does_not_copy_the_lists(monkeypatch):
    monkeypatch.setattr(TABLE[b"_DUMP"], "function", None)
    async with asyncio.timeout(30), World(shards=6) as world:
        client = world.client()
        await client.rpush("jobs", *range(10))
        for number in range(10):
            assert await client.lmove("jobs", f"doing {number}", "LEFT", "RIGHT") == b"%d" % number
            assert await client.lrange(f"doing {number}", 0, -1) == [b"%d" % number]
        assert await client.rpoplpush("jobs", "doing 1") is None and not await client.exists("jobs")
        await client.set("text", 1)
        for number in range(10):  # Some of these keys are on other nodes.
            with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
                await client.lmove(f"doing {number}", "text", "LEFT", "RIGHT")
        assert await client.llen("doing 9") == 1


@pytest.mark.parametrize("db", [0, 1])
@pytest.mark.long
async def test_multi_key_commands_keep_their_order(db):
    """They wait for other nodes or for locks, and later commands must not overtake them."""
    async with asyncio.timeout(60), World(shards=6) as world:
        client = world.client(db=db)
        keys = [f"key {number}" for number in range(8)]
        model = {}
        for transaction in (False, True):
            pipe = client.pipeline(transaction=transaction)
            expected = []
            for number in range(12):
                first, second, third = (keys[number * step % 8] for step in (1, 3, 5))
                pipe.mset({first: number, second: number}).rename(first, third).get(second).mget(keys).delete(
                    third, second
                )
                model |= {first: b"%d" % number, second: b"%d" % number}
                model[third] = model.pop(first)
                expected += [True, True, model.get(second), [model.get(key) for key in keys]]
                expected.append(sum(model.pop(key, None) is not None for key in (third, second)))
            assert await pipe.execute() == expected


async def test_nested_locks_keep_the_outer_keys_locked():
    async with asyncio.timeout(30), World(nodes=1, shards=2) as world:
        await world.client().ping()
        engine = world.engines["n1"]
        async with KeyLocks(engine, Context(), [b"a", b"b"]) as locked_context:
            async with KeyLocks(engine, locked_context, [b"b", b"c"]):
                pass
            late = asyncio.ensure_future(engine.router.execute(Context(), [b"SET", b"b", b"1"]))
            await engine.router.execute(Context(), [b"SET", b"c", b"1"])
            assert not late.done()
        await late


async def test_the_expiry_of_a_released_lock_spares_a_newer_lock_of_the_same_token():
    """A script that retries to lock undeclared keys takes them again under the same token."""
    async with asyncio.timeout(30), World(nodes=1, shards=1) as world:
        await world.client().get("key")
        engine = world.engines["n1"]
        state = engine.handover.shard_states[engine.env.shard_of_key(0, b"key")]
        lock = KeyLocks(engine, Context(), [b"key"])
        loop = asyncio.get_running_loop()
        with patch.object(loop, "call_later", wraps=loop.call_later) as call_later:
            async with lock:
                pass
            await lock.__aenter__()
        timers = [call.args for call in call_later.call_args_list if call.args[0] == LOCK_TTL_S]
        expire_old, expire_new = (partial(callback, *args) for _, callback, *args in timers)
        expire_old()
        assert (0, b"key") in state.locks
        expire_new()
        assert not state.locks and not state.lock_grants


async def test_a_command_does_not_overtake_one_sent_to_the_former_leader():
    async with asyncio.timeout(60), World(shards=1) as world:
        old = world.leader(1)
        sender, third = world.endpoints.keys() - {old.config.node}
        engine = CacheEngine(world.endpoints[sender])
        replies = list[PendingReply]()
        assert await engine.router.query(Context(), [b"GET", b"key"]) is None
        engine.links.by_node[old.config.node].transport.pause_reading()
        engine.router.serve_pipeline(Context(), iter(([b"SET", b"key", b"1"], False)).__next__, replies)
        other = world.client(old.config.node)
        await world.until(lambda: not engine.links.by_node[old.config.node].unsent, "it has left")
        while await other.get("key") != b"1":
            pass
        start_transfer(old.shards.replicas[1], {third})
        await world.until(lambda: engine.leaders.leader(1) == third, "another leads, and the engine knows")
        engine.executor.begin_turn()
        engine.router.serve_pipeline(Context(), iter(([b"SET", b"key", b"2"], False)).__next__, replies)
        assert await world.client(third).get("key") == b"1" and not any(pending.reply for pending in replies)
        engine.links.by_node[old.config.node].transport.resume_reading()
        assert [await wait_for_reply(pending) for pending in replies] == [b"+OK\r\n"] * 2
        assert await other.get("key") == b"2"


async def test_commands_sent_to_a_frozen_node_fail(monkeypatch):
    frozen = []
    data_received = PeerConnection.data_received
    monkeypatch.setattr(PeerConnection, "data_received", lambda self, data: frozen or data_received(self, data))
    async with asyncio.timeout(30), World() as world:
        leader = world.leader(1).config.node
        sender, waiting = (world.client(next(name for name in world.names if name != leader)) for _ in range(2))
        await waiting.ping()
        popping = asyncio.create_task(waiting.blpop("list", 0))
        for number in range(20):  # Meanwhile BLPOP reaches the leader, which defers its reply.
            await sender.set("key", number)
        assert not popping.done()
        for node in world.nodes.values():  # Not earlier, since a busy host may stall for that long.
            node.peers.liveness.thresholds.unanswered_s = 0.3
        frozen.append(True)
        with pytest.raises(redis.ConnectionError):
            await sender.incr("key")
        with pytest.raises(redis.ConnectionError):
            await popping
