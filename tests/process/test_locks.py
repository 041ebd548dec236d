"""`tenfold lock` against real nodes: two commands under one lock never run at once, and nothing is left behind."""

import os
import pty
import re
import select
import signal
import subprocess
import sys
import time
from contextlib import suppress

import pytest

from tenfold.client.sync import SyncClient
from tests.process.command import (
    LIMIT_S,
    REPOSITORY,
    TENFOLD,
    is_alive,
    read_line,
    run_failing,
    run_json,
    run_text,
    session_pids,
    start_command,
    tenfold,
    wait_until,
)

TTL_S = 5
"""Long enough that a holder on an overloaded machine still renews its lease in time."""
IGNORES_SIGTERM = (
    "import os, signal, time; signal.signal(15, signal.SIG_IGN); print(os.getpid(), flush=True); time.sleep(300)"
)


def test_two_processes_and_one_lock(cluster_dir):
    token = run_json(cluster_dir, "lock", "acquire", "deploy", "--ttl", 60, "--owner", "one")["token"]
    held = run_failing(cluster_dir, "lock", "acquire", "deploy", "--ttl", 60)
    assert "LockHeld" in held and "'one'" in held
    (lock,) = run_json(cluster_dir, "lock", "list", "--prefix", "deploy")["locks"]
    (holder,) = lock.pop("holders")
    free = {"capacity": 0, "waiters": [], "waiters_count": 0, "delay_remaining_ms": 0}
    assert lock == {"name": "deploy", "mode": "exclusive", "holders_count": 1, **free}
    assert (holder["owner"], holder["token"]) == ("one", token) and 0 < holder["remaining_ms"] <= 60_000
    assert "NotHolder" in run_failing(cluster_dir, "lock", "release", "deploy", "--token", token + 1)
    assert run_text(cluster_dir, "lock", "release", "deploy", "--token", token) == "released"
    third = run_text(cluster_dir, "lock", "acquire", "deploy", "--ttl", 60)
    assert (
        int(third) > token and run_text(cluster_dir, "lock", "watch", "deploy", "--events", 1).split("\t")[0] == third
    )


def test_watch_prints_when_and_why_a_lock_became_free(cluster_dir):
    with start_command("lock", "watch", "watched", "--events", 3, "--dir", cluster_dir) as watch:
        assert read_line(watch).strip() == "free"
        token = run_text(cluster_dir, "lock", "acquire", "watched", "--ttl", 2)
        assert read_line(watch).startswith(f"{token}\t")
        assert read_line(watch).strip() == "free"
        assert re.search(r"[\d:.]{12}\s+the previous holder's lease expired", watch.stderr.read().decode())


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (("release", "jobs", "--token", 10**23), f"--token: {10**23}, must be 1 to {2**64 - 1}"),
        (("acquire", "jobs", "--ttl", 10, "--owner", ""), "--owner: 0 bytes, must be 1 to 128"),
        (("acquire", "jobs", "--ttl", 10, "--deadline", "nan"), "--deadline: nan, must be a number of seconds"),
        (("acquire", "jobs", "--ttl", 10, "--wait", "soon"), "--wait: 'soon', must be a number of seconds, never or f"),
        (("run", "jobs", "true", "--grace", 60), "--grace: 60.0, must be 0 to 58 seconds"),
    ],
)
def test_invalid_options_are_usage_errors(cluster_dir, arguments, problem):
    assert problem in run_failing(cluster_dir, "lock", *arguments, expect=64)


@pytest.mark.long
def test_a_write_with_an_old_token_is_refused_after_a_later_holder_has_written(cluster_dir):
    """`lock run` returns the command's exit code, even 130. The first command runs for longer than its TTL."""
    write = 'sleep $0; "$@" --if-fence "a:b:$TENFOLD_LOCK_TOKEN" >&2 && echo $TENFOLD_LOCK_TOKEN && exit 130'
    tokens = []
    for text, seconds in (("first", TTL_S + 0.5), ("second", 0)):
        put = [*TENFOLD, "kv", "put", "report", text, "--dir", cluster_dir]
        options = ("--ttl", TTL_S, "--wait", 60, "--dir", cluster_dir)
        run = tenfold("lock", "run", "a:b", *options, "--", "sh", "-c", write, seconds, *put)
        assert run.returncode == 130, run.stderr.decode()
        tokens.append(int(run.stdout))
    assert 0 < tokens[0] < tokens[1] and run_json(cluster_dir, "lock", "list", "--prefix", "a:b") == {"locks": []}
    for late in (("put", "report", "late"), ("put", "{a:b}", "at home"), ("delete", "report", "--if-version", 1)):
        assert "StaleToken" in run_failing(cluster_dir, "kv", *late, "--if-fence", f"a:b:{tokens[0]}")
    for late in (("get", "report"), ("scan",), ("count",)):
        assert "StaleToken" in run_failing(cluster_dir, "kv", *late, "--if-fence", f"a:b:{tokens[0]}")
    assert run_text(cluster_dir, "kv", "get", "report") == "second"
    assert run_text(cluster_dir, "kv", "delete", "report", "--if-fence", f"a:b:{tokens[1]}") == "deleted"


@pytest.mark.long
def test_a_command_that_ignores_sigterm_is_killed_before_the_next_one_starts(cluster_dir):
    """Pausing the nodes makes the first holder lose its lease before the shard expires it."""
    prints_if_alive = "import os, sys; print(int(os.path.exists('/proc/' + sys.argv[1])))"
    run = ("lock", "run", "ov", "--dir", cluster_dir)
    with start_command(*run, "--ttl", TTL_S, "--grace", 2, "--", sys.executable, "-c", IGNORES_SIGTERM) as first:
        pid = read_line(first).strip()
        with start_command(
            *run, "--ttl", 30, "--wait", "forever", "--", sys.executable, "-c", prints_if_alive, pid
        ) as second:
            wait_until(
                lambda: run_json(cluster_dir, "lock", "list", "--prefix", "ov")["locks"][0]["waiters"],
                "no waiter appeared",
            )
            run_text(cluster_dir, "pause", "--all")
            try:
                assert "lost the lock" in read_line(first, error=True)
            finally:
                run_text(cluster_dir, "resume", "--all")
            assert read_line(second) == "0\n", "the first command is gone"
            assert (first.wait(LIMIT_S), second.wait(LIMIT_S)) == (1, 0)


@pytest.mark.long
@pytest.mark.parametrize(
    ("how", "code"),
    [
        ("lost", 1),
        ("SIGTERM", 143),
        ("SIGKILL", -9),
        ("ended", 0),
        ("SIGHUP", 129),
        ("SIGSTOP", None),
    ],
)
def test_no_process_of_a_command_outlives_its_lock(cluster_dir, how, code):
    """This includes the command's children, even if `lock run` itself is killed or stopped."""
    script = f""" "$0" -c '{IGNORES_SIGTERM}' """ + ("& read line" if how == "ended" else "; echo second")
    options = ("--ttl", TTL_S, "--grace", 0.3, "--dir", cluster_dir)
    run = ("lock", "run", how, *options, "--", "sh", "-c", script, sys.executable)
    with start_command(*run) as process, SyncClient.from_directory(cluster_dir) as client:
        pid = int(read_line(process))
        assert is_alive(pid)
        if how == "lost":
            assert client.lock.force_release(how)
        elif how == "ended":
            process.stdin.write(b"\n")
            process.stdin.flush()
        else:
            process.send_signal(signal.Signals[how])
        if code is not None:
            assert process.wait(LIMIT_S) == code
        if how in ("SIGKILL", "SIGSTOP"):
            client.lock.acquire(how, ttl=30, wait=60).release()
        assert not is_alive(pid)
        assert code is None or not [member for member in session_pids(process.pid) if is_alive(member)]


CHANGES_USER = """
import asyncio, os
from tenfold.client.cli.commands.lock.run import ProcessGroup

async def main():
    pipe = asyncio.subprocess.PIPE
    left = "sleep 300 > /dev/null 2>&1 & echo $!"
    process = await asyncio.create_subprocess_exec("sh", "-c", left, stdout=pipe, process_group=0)
    pid = int(await process.stdout.readline())
    print(pid, flush=True)
    os.setresuid(65534, 65534, 65534)
    await ProcessGroup(process).end(0.1)

asyncio.run(main())
"""


@pytest.mark.skipif(os.getuid() != 0, reason="only root can make a process of another user")
def test_a_process_that_changed_its_user_is_reported_and_awaited():
    """`lock run` waits in this way before it releases the lock."""
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", CHANGES_USER], cwd=REPOSITORY, stdout=pipe, stderr=pipe) as process:
        pid = int(read_line(process))
        try:
            assert f"process {pid} has changed its user" in read_line(process, error=True)
            assert process.poll() is None and is_alive(pid)
        finally:
            os.kill(pid, signal.SIGKILL)
        assert process.wait(LIMIT_S) == 0


@pytest.mark.parametrize(("command", "number"), [("run", signal.SIGTERM), ("acquire", signal.SIGINT)])
def test_a_waiter_that_gets_a_signal_leaves_the_queue(cluster_dir, command, number):
    with SyncClient.from_directory(cluster_dir) as client, client.lock.hold(command, ttl=30) as held:
        program = ("--", "true") if command == "run" else ()
        with start_command(
            "lock", command, command, "--ttl", 600, "--wait", 600, "--dir", cluster_dir, *program
        ) as process:
            wait_until(lambda: client.lock.check(command).waiters, "no waiter appeared")
            process.send_signal(number)
            assert process.wait(LIMIT_S) == 128 + number
            info = client.lock.check(command)
            assert not info.waiters and [holder.token for holder in info.holders] == [held.token]
            client.kv.put(f"{{{command}}}x", "1", if_fence=held)
            assert 0 < held.remaining_s <= 27 and not held.lost


def test_an_interrupt_from_the_terminal_reaches_a_command_once(cluster_dir):
    code = "n = [0]; signal.signal(2, lambda *_: n.append(1)); print(os.tcgetpgrp(0) == os.getpgrp(), flush=True)"
    script = f"import os, signal, time\n{code}\nwhile len(n) < 2: time.sleep(0.02)\ntime.sleep(0.3)\nprint(len(n) - 1)"
    pid, terminal = pty.fork()
    if pid == 0:
        try:
            os.chdir(REPOSITORY)
            run = ["lock", "run", "tty", "--dir", str(cluster_dir), "--", sys.executable, "-c", script]
            os.execv(sys.executable, [*TENFOLD, *run])
        finally:
            os._exit(99)
    output, keys_sent = b"", False
    try:
        until = time.monotonic() + LIMIT_S
        with suppress(OSError):  # the terminal ends with its last process
            while select.select([terminal], [], [], max(0.0, until - time.monotonic()))[0]:
                chunk = os.read(terminal, 1000)
                if not chunk:
                    break
                output += chunk
                if b"True" in output and not keys_sent:
                    keys_sent = True
                    os.write(terminal, b"\x03\x1a")  # Ctrl-C, then Ctrl-Z, which must not stop the renewals
        assert time.monotonic() < until, output
        code, pid = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), 0
        assert code == 0 and output.decode().split()[-1].endswith("1"), output
    finally:
        if pid:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
        os.close(terminal)
