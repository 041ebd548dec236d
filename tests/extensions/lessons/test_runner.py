"""The runner stops at a step without its effect, and leaves nothing behind however it ends."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tenfold.client.cli.output import Failure
from tenfold.extensions.lessons.catalog import missing_requirement
from tenfold.extensions.lessons.lesson import Lesson, Step, split_commands, unmet_expectation
from tenfold.extensions.lessons.runner import run_lesson


def lesson_of(*steps, **fields):
    return Lesson("topic", "summary", "introduction", steps, "The end.", (), **fields)


def directory_in(output):
    return Path(re.search(r"/\S*tenfold-learn-\w+", output)[0])


@pytest.mark.parametrize(
    ("step", "problem"),
    [
        (Step("", expect=(r"^(?P<n>\d+) moved",), require=("n > 9", "n != 11")), None),
        (Step("", expect=(r"^(?P<n>\d+) moved",), require=("n < 9",)), "expected n < 9, but 10 < 9 is false"),
        (Step("", expect=("stayed",)), "the output does not match `stayed`"),
    ],
)
def test_the_output_is_compared_with_the_claim(step, problem):
    assert unmet_expectation(step, "keys:\n10 moved\n", {}) == problem


def test_a_command_may_have_several_lines():
    assert split_commands("cat <<'END'\nx\nEND\nls \\\n  -l\n") == ["cat <<'END'\nx\nEND", "ls \\\n  -l"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("script", "problem"), [("true", "should have failed"), ("false\nfalse", "exited with code 1")]
)
async def test_only_the_last_command_of_a_failing_step_fails(script, problem):
    with pytest.raises(Failure, match=problem):
        await run_lesson("test", lesson_of(Step(script, fails=True)), pause=False)


def test_a_missing_program_is_named():
    assert "sudo apt install no-such-program" in missing_requirement(lesson_of(needs=("no-such-program",)))


@pytest.mark.long
async def test_steps_share_a_shell_that_cannot_reach_another_cluster(capsys, monkeypatch):
    monkeypatch.setenv("TENFOLD_ADDRESS", "127.0.0.1:1")
    lesson = lesson_of(
        Step("tail -f /dev/null &\njob=$!"),
        Step("echo >> tries; wc -l < tries", expect=("^2$",), repeat=True),
        Step('echo "$job [$TENFOLD_ADDRESS]"', expect=(r"(?P<job>\d+) \[\]",), then="The job is <<job>>."),
        Step("false | cat\necho not-$((1 + 1))"),
    )
    with pytest.raises(Failure, match="the command exited with code 1"):
        await run_lesson("test", lesson, pause=False)
    output = capsys.readouterr().out
    assert "output of try 2" in output and "not-2" not in output and "The end." not in output
    assert not directory_in(output).exists()
    job = int(re.search(r"The job is (\d+)", output)[1])
    assert not psutil.pid_exists(job) or psutil.Process(job).status() == psutil.STATUS_ZOMBIE


def processes_in(directory):
    return [p for p in psutil.process_iter(["cwd"]) if (p.info["cwd"] or "").startswith(str(directory))]


@pytest.mark.long
@pytest.mark.parametrize(
    ("number", "after"),
    [
        (signal.SIGINT, "$ ann="),
        pytest.param(signal.SIGINT, "$ tenfold up", marks=pytest.mark.extended),
        pytest.param(signal.SIGKILL, "$ ann=", marks=pytest.mark.extended),
    ],
)
def test_an_interrupted_lesson_leaves_nothing_behind(number, after):
    command = [sys.executable, "-m", "tenfold", "learn", "fencing"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True, start_new_session=True) as process:
        output = ""
        while after not in output:
            line = process.stdout.readline()
            assert line, output
            output += line
        directory = directory_in(output)
        assert processes_in(directory)
        os.killpg(process.pid, number)
        _, errors = process.communicate(timeout=120)  # The clean-up holds stderr open until it is done.
    assert process.returncode != 0 and "Traceback" not in errors
    assert not directory.exists() and not processes_in(directory)
