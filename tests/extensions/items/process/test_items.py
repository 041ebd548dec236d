"""`tenfold items` against real nodes."""

import json
import shutil

import pytest

from tests.process.command import REPOSITORY, run_failing, run_json, run_text

ITEM = '{"customer": "ann", "number": 17, "total": 9.5}'


def test_tables_and_items(cluster_dir, tmp_path):
    run_text(
        cluster_dir,
        "items",
        "create",
        "orders",
        "--partition",
        "customer",
        "--sort",
        "number:N",
        "--index",
        "dear=customer,total:N",
    )
    assert run_json(cluster_dir, "items", "tables") == ["orders"]
    run_text(cluster_dir, "items", "put", "orders", ITEM, "--when", "attribute_not_exists(customer)")
    assert "ConditionFailed" in run_failing(
        cluster_dir, "items", "put", "orders", ITEM, "--when", "#total > :t", "--value", "t=10"
    )
    assert run_text(cluster_dir, "items", "get", "orders", "ann", 17) == ITEM
    assert "no such item: ann 18" in run_failing(cluster_dir, "items", "get", "orders", "ann", 18)
    assert "number must be a number, not 'x'" in run_failing(
        cluster_dir, "items", "get", "orders", "ann", "x", expect=64
    )

    file = tmp_path / "orders.jsonl"
    lines = [json.dumps({"customer": f"c{number % 7}", "number": number, "total": number % 5}) for number in range(500)]
    file.write_text("\n".join(lines))
    assert run_json(cluster_dir, "items", "load", file, "--table", "orders")["acknowledged"] == 500
    dumped = run_text(cluster_dir, "items", "dump", "orders")
    assert sorted(dumped.split("\n")) == sorted([*lines, ITEM])
    matches = run_json(
        cluster_dir, "items", "query", "orders", "c3", "--index", "dear", "--low", 4, "--reverse", "--limit", 2
    )
    assert [(order["total"], order["number"] % 5) for order in matches] == [(4, 4), (4, 4)]
    assert run_text(cluster_dir, "items", "delete", "orders", "ann", 17) == "deleted"
    run_text(cluster_dir, "items", "drop", "orders")
    assert "there is no table 'orders'" in run_failing(cluster_dir, "items", "dump", "orders", expect=64)

    run_text(cluster_dir, "items", "create", "orders", "--partition", "customer", "--sort", "number:N")
    file.write_text(f"{dumped}\n")
    run_text(cluster_dir, "items", "load", file, "--table", "orders")
    assert run_text(cluster_dir, "items", "dump", "orders") == dumped, "byte for byte"
    file.write_text('{"customer": "z", "number": 1}\noops\n')
    report = run_text(cluster_dir, "items", "load", file, "--table", "orders", "--json", expect=1)
    assert (json.loads(report)["acknowledged"], json.loads(report)["first_bad_line"]["line"]) == (1, 2)
    run_text(cluster_dir, "items", "drop", "orders")


@pytest.mark.long
@pytest.mark.parametrize("folder", ["pages_as_zstd", "pages_as_pieces"])
def test_log_of_an_older_release_is_replayed_completely(tmp_path, folder):
    """Replay a log whose node was killed before it had written any delta to its state.

    66b37bb compressed all deltas with zstd and stored items in key order. a6f65c5 wrote most deltas as pieces. In both,
    60 orders were loaded, one was overwritten and one was deleted.
    """
    cluster_dir = tmp_path / "c"
    shutil.unpack_archive(REPOSITORY / "tests/process" / folder / "directory.tar.gz", cluster_dir)
    try:
        run_text(cluster_dir, "up")
        orders = {
            order["number"]: order
            for order in map(json.loads, run_text(cluster_dir, "items", "dump", "orders").split("\n"))
        }
        assert sorted(orders) == [number for number in range(60) if number != 4]
        assert orders.pop(3) == {"customer": "c3", "number": 3, "total": 99}
        assert all(len(order["text"]) == number * 7 % 200 for number, order in orders.items())
        run_text(cluster_dir, "items", "put", "orders", ITEM)
        matches = run_json(cluster_dir, "items", "query", "orders", "c3", "--index", "dear", "--reverse", "--limit", 1)
        assert [order["total"] for order in matches] == [99]
    finally:
        run_text(cluster_dir, "down", "--purge")
