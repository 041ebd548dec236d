"""An option of Redis at its default value is never refused, although other values of it may be."""

import asyncio

import pytest
from redis import ResponseError

from tenfold.client.cache import CACHE_DATABASE
from tests.node.protocols.redis.redis_world import DurableWorld

DEFAULTS = """
    COPY k copy DB {db}; COPY k {{k}}copy DB {db} REPLACE; CLIENT NO-TOUCH OFF; CLIENT NO-EVICT OFF; CLIENT REPLY ON
    CLIENT TRACKING OFF; CLIENT KILL ID 1 SKIPME YES; CLIENT LIST TYPE normal; SCRIPT DEBUG NO; SCRIPT FLUSH SYNC
    CONFIG SET databases 16 cluster-enabled no; MEMORY USAGE k SAMPLES 5; SCAN 0 MATCH * COUNT 10; WAIT 0 0
    SORT l BY nosort GET # LIMIT 0 -1 ASC; LPOS l 1 RANK 1 MAXLEN 0; BITCOUNT k 0 -1 BYTE; LCS k k MINMATCHLEN 0
    ZUNION 1 z WEIGHTS 1 AGGREGATE SUM; ZRANGE z 0 -1 LIMIT 0 -1; XADD s MAXLEN = 9 * f v; XTRIM s MAXLEN ~ 9 LIMIT 0
    XGROUP CREATE s g $ ENTRIESREAD -1; XPENDING s g IDLE 0 - + 1; XAUTOCLAIM s g c 0 0 COUNT 100
    XINFO STREAM s FULL COUNT 10; EVAL redis.setresp(2) 0; EVAL redis.set_repl(redis.REPL_ALL) 0
    EVAL redis.replicate_commands() 0; FUNCTION FLUSH SYNC; FLUSHDB SYNC"""
REFUSED = {"COPY k copy DB 9": "DB option", "SCRIPT DEBUG YES": "debug", "CONFIG SET databases 17": "not supported"}


@pytest.mark.parametrize("db", [0, CACHE_DATABASE])
async def test_defaults_are_accepted_and_other_values_are_refused_by_name(db):
    async with asyncio.timeout(60), DurableWorld(nodes=1) as world:
        client = world.client(db=db)
        client.response_callbacks.clear()
        await client.pipeline().set("k", 1).rpush("l", 1).zadd("z", {"m": 1}).execute()
        payload = await client.dump("k")
        for option, default in (("IDLETIME", 0), ("FREQ", 5)):
            await client.execute_command("RESTORE", "k", 0, payload, "REPLACE", option, default)
            with pytest.raises(ResponseError, match=option):
                await client.execute_command("RESTORE", "k", 0, payload, "REPLACE", option, default + 1)
        for command in DEFAULTS.format(db=db).strip().replace("\n", ";").split(";"):
            await client.execute_command(*command.split())
        for command, named in REFUSED.items():
            with pytest.raises(ResponseError, match=named):
                await client.execute_command(*command.split())
