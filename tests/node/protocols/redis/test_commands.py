"""Commands on keys reply exactly as Redis 7.4 does. The expected replies are those of Redis."""

import pytest
from msgspec import msgpack

from tenfold.node.engines.cache.commands import generic, hyperloglog, rdb, sorted_sets
from tenfold.node.engines.cache.commands.table import PUBLIC
from tenfold.node.engines.cache.errors import RedisError
from tenfold.node.engines.cache.memory.values import MAGIC, SortedSet
from tenfold.node.protocols.redis import server_commands
from tenfold.node.protocols.redis.dispatch import CONNECTION_COMMANDS
from tests.node.protocols.redis.keyspaces import last_reply, new_keyspace

NOT_INT = "-ERR value is not an integer or out of range"
INT_MIN = -(1 << 63)
INT_MAX = (1 << 63) - 1


@pytest.mark.parametrize(
    ("commands", "reply"),
    [
        ("SET k ''; INCR k", NOT_INT),
        ("SET k ''; INCRBYFLOAT k 1", "-ERR value is not a valid float"),
        (f"SET k {INT_MAX}; INCR k", "-ERR increment or decrement would overflow"),
        (f"DECRBY k {INT_MIN}", "-ERR decrement would overflow"),
        ("SET k v EX 2147483647; TTL k", ":2147483647"),
        ("INCRBYFLOAT k 0.00002", "$7 0.00002"),
        ("INCRBYFLOAT k 0.1; INCRBYFLOAT k 0.2", "$3 0.3"),
        ("HSET k f v; HSCAN k 0 NOVALUES MATCH f", "*2 $1 0 *1 $1 f"),
        ("ZADD k 1 m; ZSCAN k 0 NOVALUES", "-ERR NOVALUES option can only be used in HSCAN"),
        ("XADD k 1 a b; XADD k 2 c d; XREAD COUNT 5 STREAMS k +", "*1 *2 $1 k *1 *2 $3 2-0 *2 $1 c $1 d"),
        (
            "XGROUP CREATE k g $ MKSTREAM; XGROUP CREATECONSUMER k g c; XINFO CONSUMERS k g",
            "*1 *8 $4 name $1 c $7 pending :0 $4 idle :0 $8 inactive :-1",
        ),
        ("MEMORY DOCTOR", "-ERR MEMORY DOCTOR is not supported; USAGE is"),
        ("XADD k 9000-0 a b; XDEL k 9000-0; XADD k * a b", "$6 9000-1"),
        ("XADD k 1 a b; XADD k 2 a b; XADD k 3 a b; XTRIM k MAXLEN ~ 0 LIMIT 2", ":2"),
        (
            "RPUSH k 1; SORT k GET p:* GET #",
            "-ERR BY and GET patterns of SORT need a durable database, which keeps all its keys in one shard",
        ),
        ("SET k v EX 0", "-ERR invalid expire time in 'set' command"),
        ("SETEX k 0 v", "-ERR invalid expire time in 'setex' command"),
        ("SET k v; EXPIRE k 9 NX GT", "-ERR NX and XX, GT or LT options at the same time are not compatible"),
        ("HSET k f x; HINCRBY k f 1", "-ERR hash value is not an integer"),
        ("HSET k f x; HINCRBYFLOAT k f 1", "-ERR hash value is not a float"),
        ("SET other v; LMOVE k other LEFT LEFT", "$-1"),
        ("SET other v; SMOVE k other m", ":0"),
        ("RPUSH k a b a b a; LPOS k a", ":0"),
        ("RPUSH k a b a b a; LPOS k a RANK 2", ":2"),
        ("RPUSH k a b a b a; LPOS k a RANK -1", ":4"),
        ("RPUSH k a b a b a; LPOS k a RANK -1 COUNT 2", "*2 :4 :2"),
        ("RPUSH k a b a b a; LPOS k a COUNT 0 MAXLEN 4", "*2 :0 :2"),
        ("RPUSH k a; LPOS k c", "$-1"),
        ("RPUSH k a b a c a; LREM k -2 a; LRANGE k 0 -1", "*3 $1 a $1 b $1 c"),
        ("ZADD k 1 a 2 b 3 c 4 d; ZRANGE k 0 1 REV", "*2 $1 d $1 c"),
        ("ZADD k 1 a 2 b 3 c 4 d; ZREVRANGEBYSCORE k +inf (1 LIMIT 1 1", "*1 $1 c"),
        ("ZADD k 1 a 2 b 3 c 4 d; ZPOPMAX k 2; ZPOPMIN k; ZRANGE k 0 -1", "*1 $1 b"),
        ("RPUSH k a; LPOS k c COUNT 1", "*0"),
        ("ZADD k 1 a 2 b 3 c; ZRANK k b WITHSCORE", "*2 :1 $1 2"),
        ("ZADD k 1 a 2 b 3 c; ZREVRANK k c", ":0"),
        ("ZADD k 1 a; ZCOUNT k 0 x", "-ERR min or max is not a float"),
        ("ZADD k inf a; ZINCRBY k -inf a", "-ERR resulting score is not a number (NaN)"),
        ("SET k abc; GETRANGE k 0 -9", "$1 a"),
        ("SET k abc; GETRANGE k -8 -9", "$0 "),
        ("SET k abc; BITCOUNT k 0 -9", ":3"),
        ("SET k abc; BITPOS k 1 -9 -9", ":1"),
        (r"HSET k a* 1 ab 2; HSCAN k 0 MATCH a\*", "*2 $1 0 *2 $2 a* $1 1"),
        (r"HSET k [ 1 ! 2 a 3; HSCAN k 0 MATCH [!\[]", "*2 $1 0 *4 $1 [ $1 1 $1 ! $1 2"),
        ("HSET k a 1 b 2; HSCAN k 0 MATCH [^a]", "*2 $1 0 *2 $1 b $1 2"),
        ("ZADD k NX XX 1 a", "-ERR XX and NX options at the same time are not compatible"),
        ("ZADD k INCR 1 a 2 b", "-ERR INCR option supports a single increment-element pair"),
        ("SETBIT k 9 1; SETBIT k 1 1; GET k", "$2 @@"),
        ("SET k foobar; BITCOUNT k 1 -2 BIT", ":26"),
        ("SET k foobar; BITPOS k 0 1", ":8"),
        ("SET k a; SET other cd; BITOP XOR both k other; GET both", "$2 \x02d"),
        ("BITOP NOT both k other", "-ERR BITOP NOT must be called with a single source key."),
        ("PFADD k a b; PFADD other b c; PFCOUNT k other", ":3"),
        ("SET k v; PFCOUNT k", "-WRONGTYPE Key is not a valid HyperLogLog string value."),
        ("ZADD k 1 a 2 b; SADD other b c; ZUNION 2 k other WEIGHTS 2 3 WITHSCORES", "*6 $1 a $1 2 $1 c $1 3 $1 b $1 7"),
        (
            "ZADD k 1 a 2 b; ZADD other 5 b; ZINTERSTORE k 2 k other AGGREGATE MAX; ZRANGE k 0 -1 WITHSCORES",
            "*2 $1 b $1 5",
        ),
        ("ZADD k 1 a inf b; ZADD other -inf b; ZUNION 2 k other WITHSCORES", "*4 $1 b $1 0 $1 a $1 1"),
        ("ZADD k 1 a 2 b; ZADD other 5 b; ZDIFF 2 k other", "*1 $1 a"),
        ("ZUNION 3 k other", "-ERR syntax error"),
        ("ZMPOP 0 k MIN", "-ERR numkeys should be greater than 0"),
        ("ZADD k 0 a 0 b 0 c 0 d; ZRANGE k (d [b BYLEX REV LIMIT 0 1", "*1 $1 c"),
        ("ZADD k 0 a 0 b 0 c; ZREMRANGEBYLEX k [b +; ZLEXCOUNT k - +", ":1"),
        ("ZADD k 0 a; ZRANGEBYLEX k a +", "-ERR min or max not valid string range item"),
        ("ZADD other 1 a 2 b; ZMPOP 2 k other MAX COUNT 5", "*2 $5 other *2 *2 $1 b $1 2 *2 $1 a $1 1"),
        ("RPUSH other a b; LMPOP 2 k other LEFT", "*2 $5 other *1 $1 a"),
        ("RPUSH k 10 9 1.5 ''; SORT k DESC LIMIT 0 2", "*2 $2 10 $1 9"),
        ("RPUSH k 10 9 b; SORT k", "-ERR One or more scores can't be converted into double"),
        ("RPUSH k 10 9 b; SORT k ALPHA", "*3 $2 10 $1 9 $1 b"),
        ("HSET k a 1; COPY k other; HSET other a 2; HGET k a", "$1 1"),
        ("SET k 12; OBJECT ENCODING k", "$3 int"),
        (f"HSET k field {'v' * 65}; OBJECT ENCODING k", "$9 hashtable"),
        (f"SET k {INT_MIN}; OBJECT ENCODING k", "$3 int"),
        (f"SET k {INT_MAX + 1}; OBJECT ENCODING k", "$6 embstr"),
        (f"SADD k {INT_MAX + 1}; OBJECT ENCODING k", "$8 listpack"),
        ("SET k v PXAT 9500; EXPIRETIME k", ":10"),
        ("XADD k 5-1 a b; XADD k 5-* c d; XRANGE k (5-1 +", "*1 *2 $3 5-2 *2 $1 c $1 d"),
        ("XADD k 5-1 a b; XADD k 6 c d; XTRIM k MINID 6; XLEN k", ":1"),
        ("XADD k 5 a b; XADD k 6 a b; XADD k 7 a b; XRANGE k 6 + COUNT 1", "*1 *2 $3 6-0 *2 $1 a $1 b"),
        ("XADD k 5 a b; XADD k 6 a b; XADD k 7 a b; XREVRANGE k 6 - COUNT 1", "*1 *2 $3 6-0 *2 $1 a $1 b"),
    ],
)
def test_a_command_answers_as_redis_does(commands, reply):
    assert last_reply(new_keyspace(), commands) == reply


def test_a_range_is_removed_from_a_sorted_set_in_one_step(monkeypatch):
    """Removing one member at a time takes seconds in a large set."""
    single_removals = []
    remove = SortedSet.remove
    monkeypatch.setattr(SortedSet, "remove", lambda *args: (single_removals.append(args), remove(*args))[1])
    ranges = ("ZREMRANGEBYRANK k 0 0", "ZREMRANGEBYSCORE k 2 2", "ZREMRANGEBYLEX k [c [c", "ZPOPMIN k", "ZPOPMAX k")
    assert (
        last_reply(new_keyspace(), f"ZADD k 1 a 2 b 3 c 4 d 5 e 6 f; {'; '.join(ranges)}; ZRANGE k 0 -1") == "*1 $1 e"
    )
    assert not single_removals


@pytest.mark.parametrize("size", [10, 1000, 30_000])
def test_distinct_elements_are_counted_with_an_error_below_one_percent(size):
    space = new_keyspace()
    for start in range(0, size, 1000):
        hyperloglog.pfadd.function(space, b"k", *(b"%d" % number for number in range(start, min(size, start + 1000))))
    assert hyperloglog.pfcount.function(space, b"k") == pytest.approx(size, rel=0.01)
    assert not hyperloglog.pfadd.function(space, b"k", b"7")


@pytest.mark.parametrize(
    "fields",
    [
        [],
        ["string", 5],
        ["list", [1]],
        ["list", []],
        ["set", ["text"]],
        ["hash", [[b"field", None]]],
        ["zset", [[b"member", b"score"]]],
        ["zset", [[b"member", float("nan")]]],
        ["stream", [[[1, 0], [b"field", 1]]]],
        ["stream", [[[1, 0], [b"field"]]]],
        ["stream", [[[2, 0], [b"field", b"value"]], [[1, 0], [b"field", b"value"]]]],
        ["stream", [], [[0, [0, 0]], [["pending", b"group", [1, 0], b"nobody", 0, 1]]], [1, 0]],
    ],
    ids=repr,
)
def test_restore_rejects_a_malformed_value_with_a_valid_checksum(fields):
    space = new_keyspace()
    with pytest.raises(RedisError, match="Bad data format"):
        generic.restore.function(space, b"k", b"0", generic.add_checksum(MAGIC + msgpack.encode(fields)))
    assert space.find(b"k") is None


@pytest.mark.parametrize(
    "commands",
    [
        "SET k \0resp\0text",
        "RPUSH k a b",
        "SADD k a",
        "HSET k a b",
        "ZADD k 1 a inf b",
        "XADD k 18446744073709551615-1 a b",
        "XADD k 1-1 a b; XDEL k 1-1",
        "XADD k 1-1 a b; XGROUP CREATE k g 0; XCLAIM k g c 0 1-1 FORCE",
    ],
    ids=repr,
)
def test_restore_accepts_the_dump_of_every_type(commands):
    space = new_keyspace()
    assert not last_reply(space, commands).startswith("-")
    payload = generic.dump.function(space, b"k")
    generic.restore.function(space, b"copy", b"0", payload)
    assert generic.dump.function(space, b"copy") == payload


def test_the_function_dump_of_a_redis_without_libraries_is_accepted():
    payload = bytes.fromhex("0a005d9b5c400f7fa2da")
    assert rdb.is_redis_payload(payload) and rdb.read_libraries(payload) == []
    with pytest.raises(RedisError, match="Bad data format"):
        generic.restore.function(new_keyspace(), b"k", b"0", payload)


def test_a_value_is_dumped_and_restored():
    space = new_keyspace()
    sorted_sets.zadd.function(space, b"k", b"1", b"a")
    dumped = generic.dump.function(space, b"k")
    for damaged in (b"", dumped[:-1], b"x" + dumped):
        with pytest.raises(RedisError, match="checksum"):
            generic.restore.function(space, b"other", b"0", damaged)
    with pytest.raises(RedisError, match="BUSYKEY"):
        generic.restore.function(space, b"k", b"0", dumped)
    generic.restore.function(space, b"other", b"500", dumped)
    assert space.find(b"other") == {b"a": 1.0} and generic.pttl.function(space, b"other") == 500


def test_every_command_is_supported_partly_supported_or_unsupported():
    commands = {**PUBLIC, **CONNECTION_COMMANDS}
    assert not server_commands.UNSUPPORTED & commands.keys()
    rows = [[field.decode() for field in row] for row in server_commands.support_table(commands)]
    assert ["GET", "yes", ""] in rows and ["COPY", "partly", "another DB."] in rows and ["SWAPDB", "no", ""] in rows
    assert ["MONITOR", "partly", "the commands that scripts call."] in rows
