"""Tables and text fit a terminal, lose nothing, and break no word that can fit. Pipes get unwrapped lines."""

import fcntl
import os
import shlex
import struct
import termios

import pytest
from rich.cells import cell_len

from tenfold import compose
from tenfold.client.cli.layout import lay_out_table, terminal_width, wrap_lines
from tenfold.client.cli.output import Failure, Output, report_error, run_app
from tests.client.cli.screen import terminal

PROSE = "a sentence of many short words, which is far too long for any one line of a narrow terminal " * 2
TABLES = {
    "prose": (
        ["name", "count", "what you do", "why"],
        [["first", 1, PROSE, PROSE], ["second", 22.25, "", "日本語 " * 30]],
    ),
    "many columns": ([f"heading-{n} ms" for n in range(15)], [[f"r{row}c{n}" for n in range(15)] for row in range(2)]),
    "long words": (["key", "file", "on"], [["k" * 35, "f" * 40, "n" * 40]]),
    "no rows": ([f"heading-{n}" for n in range(15)], []),
}


@pytest.mark.parametrize("width", [80, 101])
@pytest.mark.parametrize("name", TABLES)
def test_a_table_fits_and_keeps_every_word_whole(name, width):
    text = lay_out_table(*TABLES[name], width)
    assert max(map(cell_len, text.splitlines())) <= width
    words, piped_words = text.split(), lay_out_table(*TABLES[name], None).split()
    assert all(words.count(word) >= piped_words.count(word) for word in set(piped_words) if "─" not in word)


def test_a_table_that_fits_is_that_of_a_pipe():
    table = (["node", "leads"], [["n1", 3], ["[b]n2", 12]])
    piped = "node    leads\n─────────────\nn1          3\n[b]n2      12"
    assert lay_out_table(*table, 80) == lay_out_table(*table, None) == piped


def test_a_word_that_is_wider_than_the_terminal_is_folded_and_not_cut():
    text = lay_out_table(["A", "B"], [["k" * 200, "v" * 200]], 80)
    assert max(map(len, text.splitlines())) <= 80 and text.count("k") == text.count("v") == 200


def test_only_as_many_optional_columns_as_necessary_are_left_out_and_they_are_named():
    text = lay_out_table(["a", "b", "c"], [["x" * 30, "y" * 30, "z" * 30]], 80, optional=["b", "c"])
    assert "yy" not in text and "z" * 30 in text and text.endswith("also shows: b)")


def test_text_wraps_below_its_label_and_keeps_code_and_listings_whole():
    listing = f"    await client.kv.put({PROSE!r})"
    text = f"  label   {'word ' * 7}run `tenfold rebalance` now\n{listing}"
    assert wrap_lines(text, 60).splitlines() == [
        f"  label   {'word ' * 7}run",
        "          `tenfold rebalance` now",
        listing,
    ]


def test_a_list_that_is_longer_than_a_line_wraps_after_its_commas():
    pairs = ",".join(["eu:us=20ms"] * 12)
    lines = wrap_lines(f"settings: --zone-rtt {pairs}", 80).splitlines()
    assert max(map(len, lines)) <= 80 and "".join(map(str.strip, lines)).endswith(pairs)


def test_a_wrapped_command_can_be_pasted():
    command = "tenfold chaos run " + "--faults 'kill n1, and then pause' " * 5
    text = wrap_lines(f"replay  {command.strip()}", 60)
    assert max(map(len, text.splitlines())) <= 60
    assert shlex.split(text.removeprefix("replay").replace("\\\n", "")) == shlex.split(command)


def test_reports_and_errors_are_wrapped_only_in_a_terminal_and_values_never(capsys):
    with terminal(80) as screen:
        Output(False).report({}, PROSE)
        report_error(Failure(1, PROSE))
    assert screen.getvalue().split() == f"{PROSE} error: {PROSE}".split()
    Output(False).report({}, PROSE)
    assert capsys.readouterr().out == f"{PROSE}\n"
    with pytest.raises(AssertionError), terminal(80) as screen:
        Output(False).result({}, PROSE)
    assert screen.getvalue() == f"{PROSE}\n"


def test_the_width_is_that_of_the_terminal_unless_columns_states_one(monkeypatch):
    monkeypatch.delenv("COLUMNS", raising=False)
    with open((ends := os.openpty())[0]), open(ends[1], "w") as stream, open(os.devnull, "w") as file:
        assert terminal_width(stream) == 80
        fcntl.ioctl(stream, termios.TIOCSWINSZ, struct.pack("HHHH", 50, 132, 0, 0))
        assert terminal_width(stream) == 132
        monkeypatch.setenv("COLUMNS", "90")
        assert (terminal_width(stream), terminal_width(file)) == (90, None)


@pytest.mark.long
@pytest.mark.parametrize("line", ["learn", "docs", "docs --search lease", "example", "schema queue"])
def test_a_command_that_needs_no_cluster_fits_80_columns(line):
    """tests/process/test_terminal.py has the commands that need one."""
    with terminal(80):
        assert run_app(compose(line.split()), line.split(), "tenfold") == 0
