"""The user's commands leave no process behind, and long-running ones are restarted."""

import asyncio

import psutil
import pytest

from tenfold.cluster.local.launcher import poll_until
from tenfold.cluster.local.process import is_alive
from tenfold.extensions.explorer.runtime.commands import Commands
from tenfold.extensions.explorer.runtime.experiment import Process
from tenfold.extensions.explorer.runtime.processes import CRASHES_WITHOUT_FAULTS_MAX, Replica

LIMIT_S = 60
DAEMONISE = "(setsid sh -c 'trap \"\" TERM; echo $$ > pid.new; mv pid.new pid; exec sleep 600' &)"


@pytest.fixture
async def commands(tmp_path):
    commands = Commands(tmp_path, {"WHO": "ada"}, ["--naive", "two words"], tmp_path)
    yield commands
    await commands.stop_all()


async def daemon_in(directory):
    await poll_until((directory / "pid").exists, LIMIT_S, "the daemon did not start")
    return psutil.Process(int((directory / "pid").read_text()))


@pytest.mark.parametrize(
    ("command", "exit_code", "output"),
    [
        ('printf "%s|" "$WHO" "$@"; cat; echo no >&2; exit 3', 3, "ada|--naive|two words|no\n"),
        (("echo", "$WHO"), 0, "$WHO\n"),
        ("false\necho unreachable", 1, ""),
        ("kill 0", -15, ""),
        (("no-such-program",), 127, "no-such-program: No such file or directory\n"),
    ],
)
async def test_the_exit_code_and_the_output_are_recorded(commands, command, exit_code, output):
    running = commands.start("step", command)
    assert await running.finish(LIMIT_S) is (exit_code == 0)
    assert (running.record().exit_code, running.record().output) == (exit_code, output)


async def test_a_daemon_outlives_its_command_but_not_the_run(commands, tmp_path, monkeypatch):
    monkeypatch.setattr("tenfold.extensions.explorer.runtime.commands.STOP_GRACE_S", 0.05)
    assert await commands.start("setup", DAEMONISE).finish(LIMIT_S)
    daemon = await daemon_in(tmp_path)
    await commands.stop_all()
    assert not is_alive(daemon)


async def test_a_hanging_command_is_killed_with_its_daemons(commands, tmp_path):
    running = commands.start("command", f"{DAEMONISE}; sleep 600")
    daemon = await daemon_in(tmp_path)
    assert not await running.finish(0.01)
    assert running.ending == "timed out" and not is_alive(daemon)


async def test_a_replica_is_paused_with_its_children_and_restarts_after_a_kill(commands, tmp_path):
    replica = Replica("worker", 2, Process(f"test -e pid && exit; {DAEMONISE}; sleep 600"), commands)
    daemon = await daemon_in(tmp_path)
    async with replica.paused():
        await poll_until(lambda: daemon.status() == psutil.STATUS_STOPPED, LIMIT_S, "not paused")
    await poll_until(lambda: daemon.status() != psutil.STATUS_STOPPED, LIMIT_S, "not resumed")
    async with replica.killed():
        assert not is_alive(daemon)
    await asyncio.wait_for(replica.wait_until_ended(), LIMIT_S)
    assert [(run.name, run.ending) for run in commands.started] == [("worker.2", "killed"), ("worker.2", "exited")]
    assert not replica.crashes and not replica.is_broken


@pytest.mark.parametrize(("command", "crashes"), [("exit 1", CRASHES_WITHOUT_FAULTS_MAX), ("no-such-program", 1)])
async def test_a_replica_that_keeps_crashing_is_given_up(commands, command, crashes):
    replica = Replica("worker", 1, Process(command), commands)
    replica.limit_crashes()
    await asyncio.wait_for(replica.wait_until_ended(), LIMIT_S)
    assert replica.is_broken and len(replica.crashes) == crashes
