"""The watchdog's decisions and its effect on sockets. It runs in a child, whose connections it may end."""

import subprocess
import sys

import pytest

PROGRAM = """
import os, socket
from tenfold.cluster.local.hanging_disk import describe_hang
from tenfold.node.transport.hang_watchdog import PROTOCOL_POLLS, RPC_POLLS, HangWatchdog

listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
clients = [socket.create_connection(listener.getsockname()) for listener in listeners]
accepted = [listener.accept() for listener in listeners]
progress, has_peers = None, True
watchdog = HangWatchdog(lambda: progress, lambda: has_peers, listeners[0].getsockname()[1])

def after_polls(count):
    for _ in range(count):
        watchdog.poll()
    ended = []
    for connection, _ in accepted:
        try:
            ended.append(connection.recv(1, socket.MSG_DONTWAIT) == b"")
        except BlockingIOError:
            ended.append(False)
    return [bool(describe_hang(os.getpid())), *ended]

assert after_polls(20) == [False, False, False], "the node does not wait for its disk"
for progress in range(20):
    assert after_polls(RPC_POLLS) == [False, False, False], "the loop still runs"
progress, has_peers = 20, False
assert after_polls(20) == [True, False, False], "clients have nowhere else to go"
progress, has_peers = 21, True
assert after_polls(RPC_POLLS + 1) == [True, True, False]
assert after_polls(PROTOCOL_POLLS - RPC_POLLS) == [True, True, True]
progress = None
assert not after_polls(1)[0]
socket.create_connection(listeners[0].getsockname()).close()
"""


@pytest.mark.long
def test_a_blocked_node_names_its_disk_and_ends_native_connections_first():
    subprocess.run([sys.executable, "-c", PROGRAM], check=True)
