"""`tenfold chaos replay --against` with a real Redis server."""

import asyncio
import hashlib
import json
import os
import shutil
import sys
from contextlib import closing
from textwrap import dedent

import pytest
import redis
import yaml

from tenfold.bench.harness.peers.redis import RedisServers

pytestmark = pytest.mark.long

PROGRAM = """
import os, sys, redis
from redis.backoff import NoBackoff
from redis.retry import Retry

store = redis.Redis.from_url(os.environ["REDIS_URL"], retry=Retry(NoBackoff(), 3), protocol=int(os.environ["RESP"]))

def setup():
    store.delete("visits", "seen", "jobs")

def pipeline():
    listener = store.pubsub(ignore_subscribe_messages=False)
    listener.subscribe("news")
    assert listener.get_message(timeout=30)["type"] == "subscribe"
    assert store.pipeline(transaction=False).rpush("jobs", "a").publish("news", "hello").execute() == [1, 1]
    assert listener.get_message(timeout=30)["data"] == b"hello"
    assert list(store.blpop(["jobs"], 30)) == [b"jobs", b"a"]
    store.pipeline().incr("visits").sadd("seen", "ana").execute()

def script():
    store.register_script("return redis.call('INCR', KEYS[1])")(["visits"])

def guarded():
    store.sadd("seen", "ana")
    store.incrby("visits", store.scard("seen"))

def check():
    assert store.get("visits") == b"1", f"visits is {store.get('visits')}"

globals()[sys.argv[1]]()
"""
PLANTED_DIFFERENCE = """
import sys
if "tenfold.node" in sys.orig_argv or "tenfold.node.fork_server" in sys.orig_argv:
    from tenfold.node.engines.cache.commands.table import PUBLIC

    add = PUBLIC[b"SADD"].function

    def add_again(space, key, member):
        return add(space, key, member) or add(space, key, member + b" again")

    object.__setattr__(PUBLIC[b"SADD"], "function", add_again)
"""


@pytest.fixture
async def server(tmp_path):
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed; sudo apt install redis-server")
    async with RedisServers(tmp_path / "redis") as servers:
        with closing(redis.Redis(port=servers.primary_port, host="127.0.0.1")) as store:
            store.set("unrelated", "kept")
            store.config_set("requirepass", "hunter2")
            yield f"redis://:hunter2@127.0.0.1:{servers.primary_port}", store


async def confirm(directory, url, command, fault, *, resp=2, variables=None, fixed_url=None):
    program = PROGRAM.replace('os.environ["REDIS_URL"]', repr(fixed_url)) if fixed_url else PROGRAM
    (directory / "app.py").write_text(program)
    steps = {"setup": "setup", "command": command, "check": "check"}
    document = {step: f"{sys.executable} app.py {name}" for step, name in steps.items()}
    document |= {"env": {"RESP": str(resp)}, "plan": [{"process": "command", "protocol": "redis", **fault}]}
    (directory / "finding.yaml").write_text(yaml.safe_dump(document))
    words = ["-m", "tenfold", "chaos", "replay", "finding.yaml", "--against", f"redis={url}", "--json"]
    process = await asyncio.create_subprocess_exec(
        sys.executable, *words, cwd=directory, env=os.environ | (variables or {}), stdout=asyncio.subprocess.PIPE
    )
    output, _ = await process.communicate()
    assert b"hunter2" not in output
    return process.returncode, json.loads(output)


@pytest.mark.parametrize("resp", [2, pytest.param(3, marks=pytest.mark.extended)])
async def test_a_transaction_that_is_repeated_is_confirmed_and_other_data_stays(tmp_path, server, resp):
    url, store = server
    fault = {"fault": "lose-reply", "op": "EXEC", "resource": "seen visits", "shape": "INCRBY; SADD"}
    code, result = await confirm(tmp_path, url, "pipeline", fault, resp=resp)
    assert (code, result["against"]["text"]) == (1, f"confirmed on Redis {store.info()['redis_version']}"), result
    assert (store.get("visits"), store.get("unrelated")) == (b"2", b"kept")
    assert not [path for path in (tmp_path / "build").rglob("*") if path.is_file() and b"hunter2" in path.read_bytes()]


@pytest.mark.extended
async def test_a_program_with_a_fixed_address_confirms_nothing(tmp_path, server):
    url, _ = server
    fault = {"fault": "lose-reply", "op": "INCRBY", "resource": "visits"}
    code, result = await confirm(tmp_path, url, "guarded", fault, fixed_url=url)
    assert (code, result["against"]["answer"]) == (2, "unknown"), result


@pytest.mark.extended
async def test_a_script_that_the_server_has_kept_from_an_earlier_run_does_not_shift_the_point(tmp_path, server):
    digest = hashlib.sha1(b"return redis.call('INCR', KEYS[1])").hexdigest()
    fault = {"fault": "lose-reply", "op": "EVALSHA", "resource": "visits", "shape": digest, "occurrence": 2}
    _, result = await confirm(tmp_path, server[0], "script", fault)
    assert result["against"]["answer"] == "confirmed", result


@pytest.mark.extended
async def test_a_bug_that_exists_only_through_a_planted_difference_is_not_reproduced(tmp_path, server):
    url, store = server
    (tmp_path / "planted").mkdir()
    (tmp_path / "planted" / "sitecustomize.py").write_text(dedent(PLANTED_DIFFERENCE))
    fault = {"fault": "lose-reply", "op": "SADD", "resource": "seen"}
    code, result = await confirm(tmp_path, url, "guarded", fault, variables={"PYTHONPATH": str(tmp_path / "planted")})
    assert (code, result["against"]["answer"]) == (0, "not reproduced"), result
    assert store.info("commandstats")["cmdstat_sadd"]["calls"] == 4, "two clean runs, and one with a retry"
