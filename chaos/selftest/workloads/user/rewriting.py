"""Rewrites a workload file, so that its assertions and exception handlers report to `Hooks`.

Lines and behaviour stay the same. An `assert` reports whether it held. An `except` clause reports what it has caught,
unless it always raises again, in which case it only cleans up. `with suppress(...)` counts as such a clause.
"""

from __future__ import annotations

import ast
import sys
from typing import Any

HOOKS = "__hooks__"
"""The global variable through which the rewritten code finds its hooks."""


class Hooks:
    """Notes the assertions that hold. Subclasses follow those that fail."""

    exception = staticmethod(sys.exception)

    def __init__(self) -> None:
        self.held_count = 0
        self.held_lines: set[int] = set()

    def on_held(self, line: int) -> None:
        self.held_count += 1
        self.held_lines.add(line)

    def on_failed(self, error: AssertionError) -> None:
        """Called before the error leaves its `assert` statement."""

    def on_handler(self, error: BaseException, classes: Any, outer: BaseException | None) -> None:
        """Called when a handler of `classes` begins. `outer` was being handled already when its `try` began."""


class Rewriter(ast.NodeTransformer):
    def __init__(self) -> None:
        self.has_assertions = False
        self.assertion_lines: set[int] = set()
        """The assertions that can hold, which excludes `assert False`."""

    def visit_Assert(self, node: ast.Assert) -> ast.stmt:
        self.has_assertions = True
        if not isinstance(node.test, ast.Constant) or node.test.value:
            self.assertion_lines.add(node.lineno)
        failed = _parse(f"{HOOKS}.on_failed({HOOKS}.exception()); raise", node)
        handler = ast.ExceptHandler(ast.Name("AssertionError", ast.Load()), None, failed)
        held = _parse(f"{HOOKS}.on_held({node.lineno})", node)
        return ast.copy_location(ast.Try([node], [handler], held, []), node)

    def visit_Try(self, node: ast.Try | ast.TryStar) -> list[ast.stmt]:
        self.generic_visit(node)
        catching = [handler for handler in node.handlers if not _always_raises(handler)]
        return _with_reports(node, catching)

    def visit_TryStar(self, node: ast.TryStar) -> list[ast.stmt]:
        return self.visit_Try(node)

    def visit_With(self, node: ast.With) -> ast.stmt:
        self.generic_visit(node)
        for call in reversed([item.context_expr for item in node.items]):
            if isinstance(call, ast.Call) and ast.unparse(call.func) in ("suppress", "contextlib.suppress"):
                handler = ast.ExceptHandler(ast.Tuple(call.args, ast.Load()), None, _parse("raise", node))
                node.body = _with_reports(ast.copy_location(ast.Try(node.body, [handler], [], []), node), [handler])
        return node


def _always_raises(handler: ast.ExceptHandler) -> bool:
    can_leave = any(isinstance(node, ast.Return | ast.Continue | ast.Break) for node in ast.walk(handler))
    return isinstance(handler.body[-1], ast.Raise) and not can_leave


def _with_reports(statement: ast.Try | ast.TryStar, handlers: list[ast.ExceptHandler]) -> list[ast.stmt]:
    if not handlers:
        return [statement]
    outer = f"__outer_exception_{statement.lineno}__"
    for handler in handlers:
        classes = "BaseException" if handler.type is None else ast.unparse(handler.type)
        handler.body[:0] = _parse(f"{HOOKS}.on_handler({HOOKS}.exception(), {classes}, {outer})", handler.body[0])
    return [*_parse(f"{outer} = {HOOKS}.exception()", statement), statement]


def _parse(source: str, place: ast.AST) -> list[ast.stmt]:
    """Return statements that tracebacks and debuggers show at the first line of `place`."""
    module = ast.parse(source)
    for node in ast.walk(module):
        ast.copy_location(node, place)
        vars(node).update(end_lineno=None, end_col_offset=None)
    return module.body
