"""The life of a worker process."""

import os
import select
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from unittest.mock import AsyncMock

import msgspec

from tenfold.extensions.graph.engine.entities import EntityKind, StoredNode, entity_key
from tenfold.extensions.graph.engine.messages import Run
from tenfold.extensions.graph.engine.storage import GraphStorage
from tenfold.extensions.graph.engine.worker import LENGTH, Copies, serve
from tenfold.extensions.graph.engine.worker_pool import Worker
from tenfold.proto.gen.graph_pb2 import GraphAnswer, GraphEntity
from tests.process.command import LIMIT_S

NODE = """
import asyncio, os, signal
from tenfold.extensions.graph.engine.messages import Run
from tenfold.extensions.graph.engine.worker_pool import Worker

async def main():
    worker = Worker()
    await worker.run(Run("graph", "RETURN 1", b"\\x80", {}), object(), object(), 50)
    os.kill(worker.pid, signal.SIGSTOP)
    print(worker.pid, flush=True)
    await asyncio.Event().wait()

asyncio.run(main())
"""
"""Starts a worker and pauses it. Like one in a runaway query, it then cannot notice that its socket has closed."""


def test_a_busy_worker_dies_with_its_node():
    with subprocess.Popen([sys.executable, "-c", NODE], stdout=subprocess.PIPE, stderr=subprocess.PIPE) as node:
        worker_pid = int(node.stdout.readline())
        node.kill()
        # The worker shares the node's standard error, so the pipe ends when both processes have ended.
        has_ended = False
        try:
            while not has_ended:
                assert select.select([node.stderr], [], [], LIMIT_S)[0], "the worker has outlived its node"
                has_ended = not node.stderr.read1()
        finally:
            if not has_ended:
                with suppress(ProcessLookupError):
                    os.kill(worker_pid, signal.SIGKILL)


async def test_a_graph_that_is_dropped_just_before_a_reload_reads_as_empty():
    node = GraphEntity(key=entity_key(EntityKind.NODE, 1), data=msgspec.msgpack.encode(StoredNode([], {})))
    created = GraphAnswer(epoch=7, version=1, reached_version=1, entities=[node])
    pruned = GraphAnswer(epoch=7, version=9, reached_version=9, pruned_version=5)
    dropped = GraphAnswer()
    storage = AsyncMock(GraphStorage)
    storage.read_changes.side_effect = [created, pruned, dropped]
    worker = Worker()
    try:
        await worker.catch_up("graph", storage)
        await worker.catch_up("graph", storage)
        query = Run("graph", "MATCH (n) RETURN n", msgspec.msgpack.encode({}), {})
        result = await worker.run(query, object(), object(), LIMIT_S)
    finally:
        worker.stop()
    assert result.rows == []


async def test_a_worker_that_cannot_open_files_decodes_escapes_and_runs_schema_commands():
    expected_rows = {
        r"CREATE (n:Y {s: 'caf\u00e9'}) RETURN n.s, '\uD83D\uDE00', '\U0001F601'": [["café", "😀", "😁"]],
        "SHOW CONSTRAINTS": [],
    }
    worker = Worker()
    try:
        for query, rows in expected_rows.items():
            result = await worker.run(Run("graph", query, msgspec.msgpack.encode({}), {}), object(), object(), LIMIT_S)
            assert list(map(msgspec.msgpack.decode, result.rows)) == rows
    finally:
        worker.stop()


def test_a_worker_exits_quietly_if_its_node_dies_while_sending():
    node, connection = socket.socketpair()
    with node, connection:
        node.sendall(LENGTH.pack(100) + b"half")
        node.close()
        serve(connection, Copies())
