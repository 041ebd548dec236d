"""Every lesson is well formed, uses only commands that exist, and shows the effect that it claims."""

import json
import re
import subprocess
import sys

import pytest

from tenfold.cluster import manual
from tenfold.extensions.lessons.catalog import load_lessons
from tenfold.extensions.lessons.lesson import COMPARISONS, NUMBER, PLACEHOLDER
from tests.tidy import tree
from tests.tidy.command_lines import parse

LESSONS = load_lessons()
CHEAP = ("fencing", "inverted-index")
COMMAND = re.compile(r"""(?<![\w.])tenfold (?!import)((?:'[^']*'|"[^"]*"|\$\([^)]*\)|[^\n|;<>&)#])+)""")
EXPANSION = re.compile(r"\$\([^)]*\)|\$\w+")
TENFOLD = (sys.executable, "-m", "tenfold")


def command_lines(step):
    """Return the arguments of each `tenfold` in a step. A number stands for whatever the shell would expand."""
    return [EXPANSION.sub("111", line) for line in COMMAND.findall(step.run.replace(" 2>", " >"))]


@pytest.mark.parametrize("name", LESSONS)
def test_the_commands_of_a_lesson_exist(name):
    lines = [line for step in LESSONS[name].steps for line in command_lines(step)]
    assert lines
    for line in lines:
        try:
            parse(line)
        except Exception as error:
            raise AssertionError(f"tenfold {line}") from error


@pytest.mark.parametrize("name", LESSONS)
def test_a_lesson_quotes_only_what_it_has_measured(name):
    lesson = LESSONS[name]
    measured = set()
    for step in lesson.steps:
        assert set(PLACEHOLDER.findall(step.say)) <= measured
        measured.update(group for pattern in step.expect for group in re.compile(pattern).groupindex)
        for left, symbol, right in map(str.split, step.require):
            assert left in measured and symbol in COMPARISONS and (right in measured or NUMBER.fullmatch(right))
        assert set(PLACEHOLDER.findall(step.then)) <= measured
        assert step.expect or not (step.fails or step.then), "a claim needs an expectation"
    assert set(PLACEHOLDER.findall(lesson.conclusion)) <= measured


@pytest.mark.parametrize("name", LESSONS)
def test_a_lesson_declares_its_programs_and_is_in_the_manual(name):
    lesson = LESSONS[name]
    commands = "\n".join(step.run for step in lesson.steps)
    assert ("curl " in commands) == ("curl" in lesson.needs)
    assert ("tenfold sql" in commands) == ("postgres" in lesson.needs)
    assert set(lesson.reading) <= set(manual.page_names())
    assert f"`{name}`" in tree.read("docs/tutorials/learn.md")


def test_the_list_has_each_name_and_topic():
    listed = json.loads(subprocess.check_output([*TENFOLD, "learn", "--json"]))
    assert [(entry["name"], entry["topic"]) for entry in listed] == [(n, lesson.topic) for n, lesson in LESSONS.items()]


@pytest.mark.long
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in CHEAP else pytest.mark.extended) for name in LESSONS]
)
def test_a_lesson_shows_its_effect(name, tmp_path):
    result = subprocess.run([*TENFOLD, "learn", name], capture_output=True, text=True, cwd=tmp_path, timeout=600)
    assert result.returncode == 0, result.stdout + result.stderr
    assert not PLACEHOLDER.search(result.stdout)
