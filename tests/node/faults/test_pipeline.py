"""The request pipeline treats a request alike with and without a watcher, and shows it no login."""

import gc
import weakref

import pytest

from tenfold.node.faults.hook import RequestHook
from tenfold.node.faults.pipeline import Failure, Pipeline
from tenfold.node.faults.tracer import Tracer, Watcher
from tenfold.node.protocols.redis import trace as redis_trace
from tenfold.proto.gen.trace_pb2 import WatchRequestsRequest


class Call:
    def __init__(self, failing_step):
        self.failing_step = failing_step

    def reach(self, step):
        if step == self.failing_step:
            raise ValueError(step)


class Steps(Pipeline):
    def __init__(self, is_watched):
        tracer = Tracer("n1")
        if is_watched:
            tracer.watchers.append(Watcher(WatchRequestsRequest()))
        self.hook = RequestHook("redis", tracer=tracer)

    def operation_of(self, call):
        return "GET"

    async def admit(self, call):
        call.reach("admit")

    def describe(self, call):
        call.reach("describe")
        return self.hook.describe("GET")

    async def traits(self, call):
        call.reach("traits")
        return {}

    async def run(self, call):
        call.reach("run")
        return "reply"

    def failure_for(self, call, error):
        return Failure(error, "ERR", str(error), is_server_failure=False)


@pytest.mark.parametrize("step", ["describe", "traits"])
async def test_a_watched_request_runs_even_if_it_cannot_be_described(step):
    pipeline = Steps(is_watched=True)
    assert await pipeline.serve(Call(step), None) == "reply"
    (finished,) = (await pipeline.hook.tracer.watchers[0].next_batch()).requests
    assert (finished.request.operation, finished.reply.outcome) == ("GET", "ok")


@pytest.mark.parametrize("step", ["admit", "run"])
@pytest.mark.parametrize("path", ["plain", "watched", "internal"])
async def test_a_failed_request_is_freed_without_the_garbage_collector(step, path):
    pipeline = Steps(is_watched=path == "watched")
    call = Call(step)
    reference = weakref.ref(call)
    gc.disable()
    try:
        await (pipeline.serve_internal(call) if path == "internal" else pipeline.serve(call, None))
    except ValueError:
        del call
    finally:
        is_freed = reference() is None
        gc.enable()
    assert is_freed


def test_a_redis_command_in_another_database_is_no_retry():
    first, retry, other = (redis_trace.detail([b"DEL", b"a"], (), database).arguments for database in (1, 1, 2))
    assert first == retry != other


@pytest.mark.parametrize("command", [b"auth hunter", b"HELLO 3 AUTH app hunter", b"CONFIG SET requirepass hunter"])
def test_a_redis_transaction_shows_no_password(command):
    details = redis_trace.detail([b"EXEC"], [command.split(), [b"GET", b"a"]])
    assert details.summary == f"EXEC ({command.split()[0].decode().upper()}; GET a)"
