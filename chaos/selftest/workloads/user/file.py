"""Loads a workload file: a Python module with `step`, and optionally `setup`, `check`, `model` and `expected_errors`.

Each load runs the file again, together with the modules beside it that it imports. Simulated clients therefore share as
little as real processes do. Its assertions are rewritten (see `rewriting.py`), so that a run can tell whether anything
was checked, and `python -O` does not remove them.
"""

from __future__ import annotations

import ast
import difflib
import inspect
import linecache
import sys
import traceback
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from types import FrameType, ModuleType

from tenfold.chaos.selftest.history import AssertionFacts
from tenfold.chaos.selftest.models.check import require_model
from tenfold.chaos.selftest.workloads.user.assertions import inspect_assertion, quote_statement
from tenfold.chaos.selftest.workloads.user.rewriting import HOOKS, Hooks, Rewriter
from tenfold.chaos.selftest.workloads.user.values import to_one_line
from tenfold.cluster.errors import TenfoldError, invalid

MODULE_NAME = "__workload__"
"""The file's `__name__`. Its stem could be that of a standard module, such as `queue`."""
OPTIONAL_NAMES = ("setup", "check", "model", "expected_errors")
SIMILARITY_MIN = 0.75
MESSAGE_CHARACTERS_MAX = 500

Function = Callable[..., Awaitable[object]]


class WorkloadFile:
    """One copy of a workload file. The constructor raises InvalidArgument, with the user's line if there is one."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._filename = str(path.resolve())
        self._shown_names = {self._filename: path.name}
        self.assertion_lines: set[int] = set()
        """Those that can hold, and did not run when the file was loaded."""
        self._names_read: set[str] = set()
        self.has_assertions = False
        self.raises_assertion_errors = False
        """Whether it raises AssertionError, or calls a function such as `assert_equal`. Those cannot be counted."""
        self._names = vars(self._run_module())
        self.assertion_lines -= self._names[HOOKS].held_lines
        step = self._find_function("step", "client, history")
        if step is None:
            raise self._mistake("define `async def step(client, history)`, which every client calls again and again")
        self.step = step
        self.setup = self._find_function("setup", "client")
        self.check = self._find_function("check", "client, history")
        self.declared_errors = self._find_expected_errors()
        self.expected_errors: tuple[type[Exception], ...] = (TenfoldError, *self.declared_errors)
        """The exceptions that end only one step."""
        try:
            self.model = None if self._names.get("model") is None else require_model(self._names["model"])
        except ValueError as error:
            raise self._mistake(str(error)) from None

    def find_lines(self, frames: Iterable[tuple[FrameType, int]]) -> list[str]:
        """Return those of the frames that are in the file or in a module beside it, as in `invoices.py:12`."""
        return [f"{name}:{line}" for frame, line in frames if (name := self._name_file(frame))]

    def find_line(self, frames: Iterable[tuple[FrameType, int]]) -> str:
        """Return the first of `find_lines`, or "" if there is none."""
        return next(iter(self.find_lines(frames)), "")

    def _name_file(self, frame: FrameType) -> str:
        """Return the path of a frame's file from the workload's directory, or "" unless it was imported from there."""
        filename = frame.f_code.co_filename
        if filename not in self._shown_names:
            package = str(frame.f_globals.get("__name__")).partition(".")[0]
            name = filename.removeprefix(f"{Path(self._filename).parent}/")
            is_beside = package != "tenfold" and name.startswith((f"{package}.py", f"{package}/"))
            self._shown_names[filename] = name if is_beside else ""
        return self._shown_names[filename]

    def read_source(self, name: str) -> str:
        """Return the text of a file that `find_lines` has named."""
        filename = next((filename for filename, shown in self._shown_names.items() if shown == name), "")
        linecache.checkcache(filename)
        return "".join(linecache.getlines(filename))

    def locate(self, error: BaseException) -> str:
        """Return the innermost of the user's lines through which an exception has passed, or ""."""
        return self.find_line(reversed([*traceback.walk_tb(error.__traceback__)]))

    def inspect(self, error: BaseException) -> AssertionFacts:
        """Return what the innermost of the user's statements in an exception refers to now."""
        frames = [(frame, line) for frame, line in traceback.walk_tb(error.__traceback__) if self._name_file(frame)]
        return inspect_assertion(*frames[-1]) if frames else AssertionFacts()

    def describe(self, error: BaseException) -> str:
        """Return an exception in one line, which begins with the user's line."""
        message = f": {error}" if str(error) else ""
        text = f"{type(error).__name__}{message}"
        frames = [*traceback.walk_tb(error.__traceback__)]
        if isinstance(error, AssertionError) and frames and self.find_line(frames[-1:]):
            text = f"assertion failed{message or quote_statement(*frames[-1])}"
        text = to_one_line(text)
        if len(text) > MESSAGE_CHARACTERS_MAX:
            text = f"{text[:MESSAGE_CHARACTERS_MAX]}..."
        lines = self.find_lines(reversed(frames)) or [self.path.name]
        caller = next((line for line in lines if line.startswith(f"{self.path.name}:")), lines[0])
        return f"{lines[0]}: {text}" + (f" (called from {caller})" if caller != lines[0] else "")

    def _run_module(self) -> ModuleType:
        code = compile(self._parse(), self._filename, "exec", dont_inherit=True, optimize=0)
        module = sys.modules[MODULE_NAME] = ModuleType(MODULE_NAME)  # Dataclasses look their module up.
        vars(module).update({"__file__": self._filename, HOOKS: Hooks()})
        directory = Path(self._filename).parent
        if str(directory) not in sys.path:
            sys.path.append(str(directory))
        _forget_modules_in(directory)
        try:
            exec(code, vars(module))
        except (Exception, SystemExit) as error:
            raise invalid("workload", self.describe(error)) from None
        return module

    def _parse(self) -> ast.Module:
        try:
            tree = ast.parse(self.path.read_bytes(), self._filename)
            compile(tree, self._filename, "exec", dont_inherit=True)  # It finds more, such as a stray await.
        except OSError as error:
            raise invalid("workload", f"{self.path}: {error.strerror}") from None
        except SyntaxError as error:
            raise invalid("workload", f"{self.path.name}:{error.lineno or 1}: {error.msg}") from None
        except ValueError as error:
            raise self._mistake(f"{error}; save the file as UTF-8") from None
        nodes = [*ast.walk(tree)]
        used = [node.func if isinstance(node, ast.Call) else getattr(node, "exc", None) for node in nodes]
        names = [str(getattr(node, "id", "") or getattr(node, "attr", "")) for node in used]
        self.raises_assertion_errors = any(name.lower().startswith("assert") for name in names)
        self._names_read = {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)}
        rewriter = Rewriter()
        rewritten: ast.Module = rewriter.visit(tree)
        self.has_assertions, self.assertion_lines = rewriter.has_assertions, rewriter.assertion_lines
        return ast.fix_missing_locations(rewritten)

    def set_hooks(self, hooks: Hooks) -> None:
        self._names[HOOKS] = hooks

    def describe_ignored_names(self) -> list[str]:
        """Return a line for each definition that the file never uses, and whose name is close to one of ours."""
        unused = [name for name in self._names if name not in {*self._names_read, "step", *OPTIONAL_NAMES}]
        return [
            f"{self.path.name} defines `{name}`, which is ignored; did you mean `{meant}`?"
            for meant in OPTIONAL_NAMES
            for name in unused
            if difflib.get_close_matches(meant, [name.lower(), *name.lower().split("_")], cutoff=SIMILARITY_MIN)
        ]

    def _find_function(self, name: str, parameters: str) -> Function | None:
        function: Function | None = self._names.get(name)
        if function is None:
            return None
        mistake = self._mistake(f"`{name}` must be defined as `async def {name}({parameters})`")
        if not inspect.iscoroutinefunction(function):
            raise mistake
        try:
            inspect.signature(function).bind(*parameters.split(", "))
        except TypeError:
            raise mistake from None
        return function

    def _find_expected_errors(self) -> tuple[type[Exception], ...]:
        value = self._names.get("expected_errors", ())
        errors = tuple(value) if isinstance(value, tuple | list | set | frozenset) else (value,)
        if not all(isinstance(error, type) and issubclass(error, Exception) for error in errors):
            raise self._mistake("`expected_errors` must be exception classes, such as (TimeoutError, KeyError)")
        return errors

    def _mistake(self, problem: str) -> TenfoldError:
        return invalid("workload", f"{self.path.name}: {problem}")


def load_workload_file(path: Path) -> WorkloadFile:
    """Run a workload file and return this copy of it. Raises InvalidArgument."""
    return WorkloadFile(path)


def _forget_modules_in(directory: Path) -> None:
    """Make the next import of each module or package in this directory run it again."""
    neighbours = {path.stem for path in directory.iterdir()} - {"tenfold"}
    for name in [name for name in sys.modules if name.partition(".")[0] in neighbours]:
        stem = directory / name.partition(".")[0]
        if str(getattr(sys.modules[name], "__file__", "")).startswith((f"{stem}.py", f"{stem}/")):
            del sys.modules[name]
