"""A stand-in for a terminal."""

import io
import os
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from unittest.mock import patch


class Screen(io.StringIO):
    def isatty(self):
        return True


@contextmanager
def terminal(columns):
    """Yield the screen to which stdout and stderr write. Afterwards, check that every line has fitted."""
    with patch.dict(os.environ, COLUMNS=str(columns)), redirect_stdout(Screen()) as screen, redirect_stderr(screen):
        yield screen
    assert max(map(len, screen.getvalue().splitlines()), default=0) <= columns, screen.getvalue()
