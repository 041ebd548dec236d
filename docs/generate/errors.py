"""The reference of error codes, from the table in cluster/errors.py."""

from collections import Counter
from collections.abc import Iterator

from docs.generate.markdown import code_list, paragraph, table
from tenfold.client.cli.output import error_name, exit_code
from tenfold.cluster.errors import TABLE, Code, TenfoldError


def blocks() -> Iterator[str]:
    yield "# Error codes"
    yield paragraph(
        f"""The Python client raises `TenfoldError` or one of its subclasses, and `error.code` is one of the codes
        below. The command line prints the code in camel case, such as `{error_name(Code.INVALID_ARGUMENT)}`. Clients of
        other protocols, such as boto3 or redis-py, receive the errors of their own protocol instead."""
    )
    yield paragraph(
        """A *transient* error (`error.retriable`) is one after which the same request may succeed. The Python client
        retries such a request until its deadline, so programs rarely see these codes."""
    )
    yield paragraph(
        """`NotFound` means that a queue, topic, partition, bucket, object, table, index or credential does not exist.
        Its code is `CONDITION_FAILED` or `INVALID_ARGUMENT`. With the latter, it is also an `InvalidArgument`."""
    )
    yield "## The operation was not applied"
    yield "For these codes, `error.definite` is true."
    yield from _codes(definite=True)
    yield "## The outcome is unknown"
    yield paragraph(
        """For these codes, `error.definite` is false: the operation may have been applied, or may still be applied.
        `except UnknownOutcome` catches all of them. Read the data, or use a conditional write, before you repeat an
        operation that is not idempotent."""
    )
    yield from _codes(definite=False)


def _codes(*, definite: bool) -> Iterator[str]:
    codes: list[Code] = [code for code, row in TABLE.items() if code is not Code.OK and row.definite == definite]
    yield _exit_codes(codes)
    for is_transient, label in ((False, "These are not transient:"), (True, "These are transient:")):
        yield label
        rows = (_row(code) for code in codes if TABLE[code].retriable == is_transient)
        yield table(("Code", "Number", "Subclass", "Meaning"), rows)


def _exit_codes(codes: list[Code]) -> str:
    statuses = {code: int(exit_code(TenfoldError(code))) for code in codes}
    usual, *others = (status for status, _ in Counter(statuses.values()).most_common())
    text = f"A command such as `tenfold kv put` exits with {usual}"
    for other in others:
        text += f", or with {other} for {code_list(code.name for code in codes if statuses[code] == other)}"
    return paragraph(f"{text}.")


def _row(code: Code) -> tuple[str, ...]:
    exception, meaning = type(TenfoldError(code)), TABLE[code].meaning
    subclass = "" if exception is TenfoldError else f"`{exception.__name__}`"
    return f"`{code.name}`", str(code.value), subclass, f"{meaning[0].upper()}{meaning[1:].rstrip('.')}."
