"""`--against` without a cluster: its URLs, its framing of Redis replies, and its answers."""

import asyncio

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.extensions.explorer.against.ports import identify
from tenfold.extensions.explorer.against.redis_proxy import _read_value
from tenfold.extensions.explorer.against.servers import parse_servers
from tenfold.extensions.explorer.explore.command.confirmation import Answer, conclude, find_obstacle
from tenfold.extensions.explorer.explore.search import Search, Settings
from tenfold.extensions.explorer.gating.plan import Action, PlannedFault, Point, Shape
from tests.extensions.explorer.explore.world import Program, in_virtual_time
from tests.node.protocols.redis.redis_world import DurableWorld

REDIS = dict.fromkeys(parse_servers(["redis=redis://127.0.0.1:1"]), "Redis 7")
LOST_REPLY = (PlannedFault(Point(Shape("command", "redis", "INCRBY", "n")), Action("lose-reply")),)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("redis=redis://:hunter2@10.0.0.7:6379", "'10.0.0.7' is not on loopback"),
        ("redis=redis://:hunter2@127.0.0.1.example:6379", "is not on loopback"),
        ("redis=redis://127.0.0.1:6379@0.0.0.0:6379", "is not on loopback"),
        ("aws=http://key:hunter2@s3.example:80", "is not on loopback"),
        ("aws=https://key:hunter2@127.0.0.1:9000", "needs a URL"),
        ("aws=http://127.0.0.1:9000/bucket", "needs a URL"),
        ("redis=redis://:hunter2@127.0.0.1", "needs a URL with a port"),
        ("redis=redis://127.0.0.1:99999", "needs a URL"),
        ("redis=redis://127.0.0.1:6379?host=elsewhere", "without a query"),
        ("redis://:hunter2@127.0.0.1:6379", "must be redis=URL or aws=URL"),
        ("kafka=127.0.0.1:9092", "must be redis=URL or aws=URL"),
        ("postgres=postgresql://127.0.0.1:5432", "already runs the real server"),
    ],
)
def test_a_bad_server_is_refused_without_its_password(text, message):
    with pytest.raises(TenfoldError, match=message) as refusal:
        parse_servers([text])
    assert "hunter2" not in str(refusal.value)


def test_the_program_gets_the_login_of_the_server_and_the_address_of_the_proxy():
    redis, aws = parse_servers(["redis=redis://u:p%40@localhost:6379/2", "aws=http://key:a%2Fb@[::1]:9000"])
    assert redis.variables_for("127.0.0.1:7")["REDIS_URL"] == "redis://u:p%40@127.0.0.1:7/2"
    assert aws.variables_for("127.0.0.1:8") == {
        "AWS_ENDPOINT_URL": "http://127.0.0.1:8",
        "AWS_ACCESS_KEY_ID": "key",
        "AWS_SECRET_ACCESS_KEY": "a/b",
    }


@pytest.mark.parametrize(
    "value",
    [
        b"$-1\r\n",
        b"*-1\r\n",
        b"*0\r\n",
        b"$4\r\n\r\n*1\r\n",
        b"*2\r\n*1\r\n:1\r\n$0\r\n\r\n",
        b"%1\r\n+a\r\n~2\r\n,1.5\r\n_\r\n",
        b"|1\r\n+ttl\r\n:3\r\n=7\r\ntxt:abc\r\n",
    ],
)
async def test_a_reply_is_read_to_its_end_and_no_further(value):
    reader = asyncio.StreamReader()
    reader.feed_data(value + b"+NEXT\r\n")
    reader.feed_eof()
    assert [await _read_value(reader), await _read_value(reader)] == [value, b"+NEXT\r\n"]


def replay(command, plan=LOST_REPLY, check=lambda data: data.keys["n"] == 1, **options):
    async def run():
        search = Search([Program(command, check=check, **options)], Settings(has_check=True), lambda _: None)
        return await search.replay(plan), search.exploration

    return in_virtual_time(run())


async def count(client):
    await client.incr("n")


def test_the_answer_follows_from_the_run_on_the_server():
    on_tenfold, exploration = replay(count)
    assert find_obstacle(LOST_REPLY, on_tenfold, exploration, REDIS) is None
    assert conclude(on_tenfold, *replay(count), REDIS) == (Answer.CONFIRMED, "confirmed on Redis 7")
    assert conclude(on_tenfold, *replay(count, check=lambda _: True), REDIS).answer is Answer.NOT_REPRODUCED
    for real in (replay(count, attempts=1), replay(lambda client: client.set("n", 1))):
        assert conclude(on_tenfold, *real, REDIS).answer is Answer.UNKNOWN
    assert "never empties" in conclude(on_tenfold, *replay(count, check=lambda _: False), REDIS).text


def test_a_pass_after_other_requests_does_not_count_as_not_reproduced():
    async def with_leftovers(client):
        await client.get("left-over")
        await count(client)

    on_tenfold, _ = replay(count)
    assert "another call" in conclude(on_tenfold, *replay(with_leftovers, check=lambda _: True), REDIS).text


def test_a_confirmation_names_the_services_that_were_still_imitated():
    async def command(client):
        await count(client)
        await client.send("jobs", 1)
        await client.insert("orders", {})

    on_tenfold, exploration = replay(command)
    assert conclude(on_tenfold, on_tenfold, exploration, REDIS).text == "confirmed on Redis 7, with Tenfold's own sqs"


def test_nothing_is_confirmed_that_does_not_fail_on_tenfold_or_does_not_use_the_server():
    assert find_obstacle(LOST_REPLY, *replay(count, check=lambda _: True), REDIS).answer is Answer.UNKNOWN
    minio = dict.fromkeys(parse_servers(["aws=http://127.0.0.1:1"]), "MinIO")
    assert "no requests for MinIO" in find_obstacle(LOST_REPLY, *replay(count), minio).text


def test_a_fault_that_changes_the_server_cannot_be_injected():
    plan = (PlannedFault(LOST_REPLY[0].point, Action("lose-write")),)
    assert find_obstacle(plan, *replay(count), REDIS).answer is Answer.CANNOT_INJECT


def test_a_plan_that_ends_a_lease_early_cannot_be_injected():
    def worker(delay_s):
        async def work(client):
            await client.pause(delay_s)
            while not await client.set("lock", client.name, nx=True, ex="lease"):
                await client.pause(0.05)
            await client.set("n", (await client.get("n") or 0) + 1)
            await client.delete("lock")

        return work

    plan = (PlannedFault(Point(Shape("worker", "redis", "SET", "n")), Action("stall")),)
    workers = {"worker.1": worker(0), "worker.2": worker(0.1)}
    obstacle = find_obstacle(plan, *replay(None, plan, lambda data: data.keys["n"] == 2, workers=workers), REDIS)
    assert obstacle.answer is Answer.CANNOT_INJECT and "the claim on lock" in obstacle.text


async def test_a_tenfold_cluster_is_refused_as_a_real_redis():
    async with asyncio.timeout(30), DurableWorld(nodes=1) as world:
        (server,) = parse_servers([f"redis=redis://:{world.secret}@127.0.0.1:{world.port('n1')}"])
        with pytest.raises(TenfoldError, match="is a Tenfold cluster, and so confirms nothing"):
            await identify(server)
