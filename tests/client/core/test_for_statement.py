"""A `for` statement is running only while its function is in its body."""

import sys
from contextlib import nullcontext

from tenfold.client.core.loops import ForStatement


def test_a_statement_is_running_in_its_body_and_its_handlers_but_not_after_it():
    statements = []

    def items():
        statements.append(ForStatement.asking_in(sys._getframe(1)))
        yield

    def is_running():
        return statements[0].is_running_in(sys._getframe(1))

    seen = {}
    with nullcontext():
        for _ in items():
            seen["body"] = is_running()
            try:
                raise KeyError
            except KeyError:
                seen["handler"] = is_running()
        seen["after"] = is_running()
    seen["end"] = is_running()
    assert seen == {"body": True, "handler": True, "after": False, "end": False}
