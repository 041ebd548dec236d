"""What real processes use outside their run keeps a search at one job, and what is their own does not."""

import os
import socket
import sys
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest

from tenfold.chaos.base.cpu_meter import CpuMeter
from tenfold.extensions.explorer.explore.command.loaded_files import LoadCollector
from tenfold.extensions.explorer.explore.command.shared_state import SharedState
from tenfold.extensions.explorer.in_process import use_log
from tenfold.extensions.explorer.isolation.options import ALLOW_VARIABLE, FurtherPort, Isolation
from tenfold.extensions.explorer.runtime.commands import Commands
from tenfold.extensions.explorer.runtime.experiment import Experiment

PATH = f"{Path(sys.executable).parent}:{os.defpath}"
OWN_USES = """
import shutil, sqlite3, subprocess, tempfile
open(os.environ["TENFOLD_SCRATCH"] + "/out", "w").close()
open(os.devnull, "w").close()
open("app.py").close()
os.makedirs(".", exist_ok=True)
sqlite3.connect(":memory:")
with tempfile.TemporaryDirectory() as folder, tempfile.NamedTemporaryFile(), tempfile.TemporaryFile():
    os.mkdir(folder + "/inner")
    open(folder + "/inner/file", "w").close()
with socket.create_server(("127.0.0.1", 0)) as own:
    socket.create_connection(own.getsockname()).close()
    os.environ["PORT"] = str(own.getsockname()[1])
socket.create_server(("127.0.0.1", int(os.environ["PORT"]))).close()
with socket.socket(socket.AF_UNIX) as own, socket.socket(socket.AF_UNIX) as client:
    own.bind("")
    client.connect_ex(own.getsockname())
subprocess.run(["true"])
"""


@pytest.fixture(autouse=True)
def guarded(monkeypatch):
    monkeypatch.delenv(ALLOW_VARIABLE, raising=False)
    monkeypatch.delenv("PORT", raising=False)


def experiment(folder, command="python app.py", **fields):
    return Experiment("app", folder, seed=1, command=command, env={"PATH": PATH}, **fields)


async def reason_after(folder, source):
    """Run a program while a server of the host listens on the port `HOST_PORT`."""
    (folder / "scratch").mkdir()
    with ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        stack.enter_context(socket.socket(socket.AF_UNIX)).bind(f"\0test of {server.getsockname()[1]}")
        collector = stack.enter_context(closing(LoadCollector(experiment(folder))))
        (folder / "app.py").write_text(f"import os, socket\nHOST_PORT = {server.getsockname()[1]}\n{source}")
        variables = {"PATH": PATH, "TENFOLD_SCRATCH": str(folder / "scratch"), **collector.variables}
        commands = Commands(folder, variables, (), folder)
        command = commands.start("command", "python app.py")
        assert await command.finish(60), command.output()
        await commands.kill_all()
        collector.take_news()
        return collector.shared_state.reason


async def test_a_runs_own_files_and_ports_are_not_shared(tmp_path):
    assert await reason_after(tmp_path, OWN_USES) is None


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        ("open('errors.log', 'a')", "errors.log, which is outside $TENFOLD_SCRATCH"),
        ("socket.create_connection(('127.0.0.1', HOST_PORT))", "which is not part of its run"),
        *(
            pytest.param(*case, marks=pytest.mark.long)
            for case in [
                ("open('app.py', 'r+')", "app.py, which"),
                ("os.remove('app.py')", "app.py, which"),
                ("os.mkdir('lock')", "lock, which"),
                ("import fcntl; fcntl.flock(open('app.py'), fcntl.LOCK_EX)", "app.py, which"),
                ("import sqlite3; sqlite3.connect('shop.db')", "shop.db, which"),
                ("socket.socket(socket.AF_UNIX).bind('app.sock')", "app.sock, which"),
                ("socket.socket(type=socket.SOCK_DGRAM).bind(('127.0.0.1', HOST_PORT))", "listens on the fixed port"),
                ("socket.socket(socket.AF_UNIX).connect_ex(f'\\0test of {HOST_PORT}')", "connects to @test of"),
                ("os.system('ls')", "which files and ports `ls` uses"),
            ]
        ),
    ],
)
async def test_what_a_python_process_shares_is_named(tmp_path, source, reason):
    assert reason in await reason_after(tmp_path, source)


@pytest.mark.parametrize("record", [(use_log.CONNECTED, ["db.test", "1"]), (use_log.SENT, ["127.0.0.1", "1"])])
def test_another_host_and_the_receiver_of_a_datagram_are_shared(tmp_path, record):
    state = SharedState(experiment(tmp_path))
    state.note_record(*record)
    assert f"{record[1][0]}:1" in state.reason


@pytest.mark.parametrize(
    ("command", "is_shared"),
    [
        ('python app.py > "$TENFOLD_SCRATCH/url" 2>/dev/null', False),
        ('python app.py "$(cat "$TENFOLD_SCRATCH/url")" 2>&1; touch ${TENFOLD_SCRATCH}/a', False),
        ("python app.py > out", True),
        ("python app.py>>out", True),
        ("python app.py > $TENFOLD_SCRATCH/../../out", True),
        ("python app.py >& out", True),
        ("rm -f out; python app.py", True),
        ("python -I app.py", True),
        ("node app.js", True),
        ("PORT=8000 python app.py", True),
        ("curl $APP_URL", True),
    ],
)
def test_a_shell_command_must_show_that_it_shares_nothing(tmp_path, command, is_shared):
    assert (SharedState(experiment(tmp_path, command)).reason is not None) == is_shared


@pytest.mark.parametrize(
    "fields",
    [
        {"standard_ports": True},
        {"aws_fallback": "http://127.0.0.1:1"},
        {"isolation": Isolation(allows_host_servers=True)},
        {"isolation": Isolation(further_ports=(FurtherPort("redis", 7000),))},
    ],
)
def test_options_that_share_a_port_or_a_server_count(tmp_path, fields):
    assert SharedState(replace(experiment(tmp_path), **fields)).reason is not None


def test_the_quota_of_a_container_limits_the_cpu(tmp_path):
    (tmp_path / "cpu.max").write_text("50000 100000\n")
    (tmp_path / "cpu.stat").write_text("usage_usec 0\n")
    meter = CpuMeter(tmp_path)
    (tmp_path / "cpu.stat").write_text("usage_usec 1000000000000\n")
    assert meter.cores == 0.5 and meter.take_share() > 1000
    (tmp_path / "cpu.max").write_text("max 100000\n")
    assert CpuMeter(tmp_path).cores >= 1
