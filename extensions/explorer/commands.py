"""The commands of `tenfold chaos` that test the user's own program."""

from functools import partial

import typer

from tenfold.client.cli.command import command
from tenfold.client.cli.overview import YOUR_PROGRAM
from tenfold.extensions.explorer import chaos_test_command, replay_command
from tenfold.extensions.explorer.explore.command import command_line as explore

app = typer.Typer()

_add = partial(command, app, rich_help_panel=YOUR_PROGRAM)
_add("explore", interrupted=explore.INTERRUPTED_MESSAGE)(explore.chaos_explore)
_add("test", interrupted=chaos_test_command.INTERRUPTED_MESSAGE)(chaos_test_command.chaos_test)
_add("replay", interrupted=replay_command.INTERRUPTED_MESSAGE)(replay_command.chaos_replay)
