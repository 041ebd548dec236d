"""The lock workload records its own locks, whatever else uses the cluster."""

from unittest.mock import Mock

import pytest

from tenfold.chaos.selftest.services.lock.clients import recording
from tenfold.proto.gen.lock_pb2 import LockEvent


async def test_another_programs_lock_does_not_end_the_recording(monkeypatch):
    async def follow_changes(*_):
        yield None, LockEvent(name="other", holder={"owner": "ann", "metadata": b"text"})
        yield None, LockEvent(name="other")
        yield None, LockEvent(name="own/1")
        raise EOFError

    monkeypatch.setattr(recording, "follow_changes", follow_changes)
    recorder = Mock()
    with pytest.raises(EOFError):
        await recording.FeedRecorder(Mock(router=Mock(shards=1)), recorder, "own/").run()
    assert [call.kwargs["key"] for call in recorder.record.call_args_list if "key" in call.kwargs] == ["own/1"]
