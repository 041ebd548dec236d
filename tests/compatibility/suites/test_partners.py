"""Requests of different tests, and what leaves an application, with the real frameworks, clients and mocks."""

import pytest

from tests.compatibility.suites.frameworks import DJANGO, FRAMEWORKS, explore

pytestmark = pytest.mark.compatibility

REQUIREMENTS = (*FRAMEWORKS, *DJANGO, "redis", "pymongo", "boto3", "celery", "rq", "responses", "respx")
PATHS = {
    "test_store": ["/redis/<note>", "/mongodb", "/dynamodb", "/s3"],
    "test_django": ["/groups/<pk>", "/permissions/<pk>", "by_factory", "/sessions/<pk>"],
}


@pytest.mark.parametrize("tests", PATHS)
def test_an_edit_meets_the_delete_of_another_test(tmp_path, tests):
    report = explore(tmp_path, "notes", REQUIREMENTS, "--ds=settings", "--tenfold-faults=overlap", "-k", tests)
    returns = [set(finding["routes"]) for finding in report["findings"] if "was deleted" in finding["summary"]]
    for path in PATHS[tests]:
        assert any({f"POST {path}", f"DELETE {path}"} <= routes for routes in returns), path


def test_mails_calls_and_tasks_count_but_reads_and_calls_with_one_key_do_not(tmp_path):
    (finding,) = explore(tmp_path, "notes", REQUIREMENTS, "--ds=settings", "-k", "test_ship")["findings"]
    assert finding["outcomes"]["overlapped"].split("; ")[2:] == [
        "POST bank.invalid is called twice",
        "POST ledger.invalid is called once",
        "POST carrier.invalid is called twice",
        "mail is sent twice",
        "the task print_label is queued twice",
        "the task time.sleep is queued twice",
    ]
