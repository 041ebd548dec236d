"""What `Launcher.start` reports, with a real directory and fake processes."""

import asyncio
import socket
from unittest.mock import AsyncMock, Mock

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.local.cluster_file import HOST, new_cluster
from tenfold.cluster.local.forking import UNKNOWN_EXIT_CODE
from tenfold.cluster.local.free_ports import free_ports
from tenfold.cluster.local.launcher import Launcher, _StartFailure
from tenfold.cluster.local.layout import Layout
from tenfold.cluster.protocols import ProtocolSettings
from tests.refused import refused


@pytest.fixture
def taken_port():
    with socket.create_server((HOST, 0)) as server:
        yield server.getsockname()[1]


@pytest.fixture
def launcher(tmp_path, taken_port):
    """The launcher of one node that is down, and whose Redis port is in use."""
    cluster = new_cluster(1, 1, 1, [], free_ports(1))
    cluster.protocols = ProtocolSettings(only=["redis"], ports={"redis": taken_port})
    layout = Layout(tmp_path)
    layout.create(cluster)
    return Launcher(layout)


async def test_a_moved_port_is_still_reported_after_a_retry(launcher, taken_port, monkeypatch):
    attempts = [{"n1": _StartFailure("its port is in use", port_taken=True)}, {}]

    async def spawn(nodes):
        return attempts.pop(0)

    monkeypatch.setattr(launcher, "_spawn", spawn)
    await launcher.start(["n1"])
    assert not attempts and launcher.moved == {"redis": taken_port}


async def test_commands_change_nothing_in_the_folders_of_other_nodes(tmp_path, monkeypatch):
    launcher = Launcher(Layout(tmp_path))
    launcher.layout.create(new_cluster(3, 3, 1, [], free_ports(3)))
    await launcher.start([])
    monkeypatch.setattr(launcher, "processes", lambda nodes: {node: Mock() for node in nodes if node == "n1"})
    monkeypatch.setattr(launcher, "_spawn", AsyncMock(return_value={}))
    write_node = Mock(wraps=launcher.layout.write_node)
    monkeypatch.setattr(launcher.layout, "write_node", write_node)
    await launcher.start(["n3"])
    await launcher.enlist(1, [], ["n1", "n2", "n3"])
    await launcher.dismiss("n4")
    assert [call.args[1].node for call in write_node.call_args_list] == ["n3", "n4"]


async def test_a_moved_port_is_not_reported_again_by_the_next_start(launcher, taken_port, monkeypatch):
    await launcher.start([])
    assert launcher.moved == {"redis": taken_port}
    monkeypatch.setattr(launcher, "processes", lambda nodes: {"n1": Mock()})
    await launcher.start(["n1"])
    assert launcher.moved == {}


async def test_an_exit_during_a_start_is_reported_although_another_task_reaped_the_child(launcher, monkeypatch):
    child = Mock(poll=Mock(return_value=None))

    def exit_and_be_reaped():
        child.poll.return_value = 4
        launcher.processes(["n1"])

    def spawn(directory, log, **options):
        asyncio.get_running_loop().call_soon(exit_and_be_reaped)  # This runs between two polls of the child.
        return child

    monkeypatch.setattr("tenfold.cluster.local.process.spawn", spawn)
    with refused(Code.UNAVAILABLE, "n1 exited with code 4 while starting"):
        await launcher.start(["n1"])


@pytest.mark.parametrize(
    ("code", "message"),
    [
        (1, "n1 exited with code 1 while starting: node: the last line$"),
        (-9, r"n1 was ended by signal 9 \(Killed\) while starting; its log is \S+/n1/node.log$"),
        (UNKNOWN_EXIT_CODE, "n1 exited with code -1 while starting"),
    ],
)
async def test_the_last_log_line_is_not_blamed_for_a_signal_during_a_start(launcher, monkeypatch, code, message):
    launcher.layout.log_path("n1").write_text("node: the last line\n")
    monkeypatch.setattr("tenfold.cluster.local.process.spawn", Mock(return_value=Mock(poll=Mock(return_value=code))))
    with refused(Code.UNAVAILABLE, message):
        await launcher.start(["n1"])
