"""A shortage of descriptors neither shows that a server's files are damaged, nor that they are intact."""

import os
import resource
import sys
from contextlib import closing, contextmanager, suppress
from unittest.mock import Mock

import pytest

from tenfold.extensions.postgres.engine import commit_marks, confirmation, sync_marks
from tenfold.extensions.postgres.engine.programs import DATA
from tenfold.extensions.postgres.engine.relay import StandbyConnection
from tenfold.extensions.postgres.engine.superuser import encode_startup_message
from tenfold.extensions.postgres.engine.sync_marks import MARKS, PAGE_BYTES, SyncMark
from tenfold.extensions.postgres.engine.tunnels import ServerEnd
from tests.extensions.postgres.process.damage.postgres_servers import enter_node


@pytest.fixture(autouse=True)
def node(tmp_path):
    with enter_node(tmp_path / "n1"):
        MARKS.mkdir(parents=True)
        yield


@contextmanager
def descriptors_left(count):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (len(os.listdir("/proc/self/fd")) + count + 8, limits[1]))
    taken = []
    with suppress(OSError):
        while True:
            taken.append(os.open(os.devnull, os.O_RDONLY))
    for _ in range(count):
        os.close(taken.pop())
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        for descriptor in taken:
            os.close(descriptor)


@pytest.mark.parametrize("count", [0, 1])
def test_the_end_of_the_wal_is_not_judged(count):
    (DATA / "pg_wal").mkdir(parents=True)
    unfinished_record = bytes(104) + (2 * PAGE_BYTES).to_bytes(4, sys.byteorder)
    (DATA / "pg_wal" / f"{1:08X}{0:016X}").write_bytes(unfinished_record)
    with closing(SyncMark(MARKS / "n2")) as mark:
        mark.record(PAGE_BYTES)
    with pytest.raises(OSError, match="Too many open files"), descriptors_left(count):
        sync_marks.count_lost_bytes(104)
    assert sync_marks.count_lost_bytes(104) == 0


def test_the_term_is_not_taken_for_zero():
    sync_marks.raise_term_mark(7)
    with pytest.raises(OSError, match="Too many open files"), descriptors_left(0):
        sync_marks.read_term_mark()


def test_the_commit_marks_are_kept():
    commit_marks.STATUS_FILES.mkdir(parents=True)
    (commit_marks.STATUS_FILES / "0000").write_bytes(b"\x01")
    marks = commit_marks.CommitMarks()
    marks.update()
    (commit_marks.STATUS_FILES / "0000").write_bytes(b"\x00")
    with descriptors_left(0):
        marks.update()
    assert commit_marks.list_missing_commits() == [0]


async def test_an_intact_relation_is_not_confirmed_as_unreadable(monkeypatch):
    (DATA / "global").mkdir(parents=True)
    (DATA / "global" / "1262").write_bytes(bytes(PAGE_BYTES))
    monkeypatch.setattr(confirmation, "_check_for", lambda _: Mock(confirm=confirmation.Suspicion.read_file))
    entry = Mock(message='could not read block 0 in file "global/1262"')
    suspicion = confirmation.Suspicion(entry, str(DATA.with_name("socket")))
    assert not await suspicion.confirm()
    with descriptors_left(0):
        assert not await suspicion.confirm()


@pytest.mark.parametrize("is_relay", [False, True])
def test_an_acknowledgement_that_cannot_be_recorded_ends_the_connection(is_relay):
    peer = Mock(transport=Mock(is_closing=lambda: False))
    if is_relay:
        connection = StandbyConnection(Mock())
        connection.pair(peer, sync_marks.AcknowledgementRecorder([MARKS]))
    else:
        connection = ServerEnd(Mock())
        connection.peer = peer
    connection.transport = Mock()
    peer.reset_mock()
    with descriptors_left(0):
        connection.data_received(encode_startup_message(replication="true", application_name="n2"))
    assert connection.transport.abort.called and not peer.transport.write.called
