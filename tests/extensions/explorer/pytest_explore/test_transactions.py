"""What would have committed the writes within a test's own transaction."""

import pytest

from tenfold.extensions.explorer.pytest_explore.transactions import Transactions
from tenfold.proto.gen.trace_pb2 import TracedRequest


@pytest.mark.parametrize(
    ("fixture", "body", "commits"),
    [
        ([], ["INSERT a", "INSERT b"], {"INSERT a": "INSERT a", "INSERT b": "INSERT b"}),
        (['SAVEPOINT "test"'], ["INSERT a"], {"INSERT a": "INSERT a"}),
        (["SAVEPOINT session"], ["INSERT a", "RELEASE session"], {"INSERT a": "RELEASE session"}),
        (
            [],
            ["SAVEPOINT x;", 'savepoint "y"', "INSERT a", 'release savepoint "y"', "INSERT b", "RELEASE SAVEPOINT x;"],
            {"INSERT a": "RELEASE SAVEPOINT x;", "INSERT b": "RELEASE SAVEPOINT x;"},
        ),
        ([], ["INSERT a", "SAVEPOINT x", "INSERT b", "ROLLBACK TO x; RELEASE x"], {"INSERT a": "INSERT a"}),
    ],
)
def test_a_write_commits_by_itself_or_with_its_outermost_savepoint(fixture, body, commits):
    transactions, statements = Transactions(), ["BEGIN", *fixture, *body]
    for number, text in enumerate(statements):
        message = TracedRequest(
            id=number, protocol="postgres", summary=text, in_transaction=True, is_housekeeping="INSERT" not in text
        )
        transactions.note(message, is_in_body=number > len(fixture))
    hidden = transactions.end_body().hidden_commits
    assert {
        statements[write]: statements[end] for write, end in hidden.items() if "INSERT" in statements[write]
    } == commits
