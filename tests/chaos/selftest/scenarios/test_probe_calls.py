"""The calls of a probe are in the history, and a violation shows those on its data."""

import pytest

from tenfold.chaos.selftest.history import PROBE, Recorder, make_header, read_history
from tenfold.chaos.selftest.scenarios.recorded_calls import MARKER, CallRecorder
from tenfold.chaos.selftest.verdict import check_history
from tenfold.cluster.errors import Code, TenfoldError


class Keys:
    async def get(self, key):
        return b"old"

    async def put(self, key, value, *, ttl=None):
        await self.get(key)
        if ttl:
            raise TenfoldError(Code.DEADLINE_EXCEEDED)
        return 7

    async def scan(self, prefix):
        yield object()


class Client:
    def __init__(self, recorder, trial):
        self.kv = CallRecorder(recorder, trial).follow(Keys(), "kv")


async def test_a_violation_comes_with_the_calls_that_show_it(tmp_path):
    path = tmp_path / "history.jsonl"
    with Recorder(path, make_header(1, {}, {})) as recorder:
        kv = Client(recorder, 1).kv
        await kv.put("probe-1-0-1", "new")
        await kv.put("probe-1-0-12", "of another key")
        await Client(recorder, 2).kv.put("probe-1-0-1", "of another trial")
        with pytest.raises(TenfoldError):
            await kv.put("probe-1-0-2", "unknown", ttl=1)
        await kv.get("probe-1-0-1")
        recorder.record(PROBE, "fail", "kv-durable", trial=1, note="probe-1-0-1 was old")
    history = read_history(path)
    assert [event.type for event in history.probes[1::2]] == ["ok", "ok", "ok", "info", "ok"]
    (witness,) = check_history(history, path).witnesses()
    shown = [call.f + call.value for call in witness.operations]
    assert shown == ["kv.put('new') returned 7", "kv.get() returned b'old'"]


async def test_markers_and_repeated_polls_do_not_crowd_out_the_calls_that_matter(tmp_path):
    path = tmp_path / "history.jsonl"
    with Recorder(path, make_header(1, {}, {})) as recorder:
        kv = Client(recorder, 1).kv
        await kv.put("probe-1-0-1", "new")
        for _ in range(20):
            await kv.get("probe-1-0-1")
            await kv.put("probe-1-0-1", f"probe-1-0-2 {MARKER}")
        recorder.record(PROBE, "fail", "kv-durable", trial=1, shard=2, note="probe-1-0-1 was old")
    (witness,) = check_history(read_history(path), path).witnesses()
    assert [call.f for call in witness.operations] == ["kv.put", "kv.get", "kv.get"] and witness.shards == {2}


async def test_each_item_of_an_iteration_is_a_call_that_shows_no_address(tmp_path):
    with Recorder(tmp_path / "history", make_header(1, {}, {})) as recorder:
        assert len([item async for item in Client(recorder, 1).kv.scan(prefix="a")]) == 1
    shown = [(event.f, event.value) for event in read_history(tmp_path / "history").probes]
    end = "no further item, after [<object object>]"
    assert shown == [("kv.scan", value) for value in ("prefix='a'", "<object object>", "prefix='a'", end)]
