"""The table of the six services: it shows losses like wins, names missing peers, and reaches the manual only whole."""

import json
import shutil

import pytest

from tenfold import compose
from tenfold.bench.harness.load import Phase
from tenfold.bench.harness.peers import kafka, rabbitmq, zookeeper
from tenfold.bench.internal import manual
from tenfold.bench.studies.compare import command as compare
from tenfold.bench.studies.compare import services
from tenfold.bench.studies.compare.bounds import read_bounds
from tenfold.bench.studies.compare.comparisons import queue
from tenfold.bench.studies.compare.guards import Guard, higher_is_better, lower_is_better
from tenfold.client.cli.output import run_app
from tests.tidy import tree

LATENCY, RATE = services.ROWS[:2]
RESULT = services.COLUMNS.index("Tenfold is")


def cpu_of(system, client=0.2, servers=1.0, host=0.6):
    return Phase(seconds=2, client_cpu_s=2 * client, nodes_cpu_s=2 * servers, host_share=host).cpu_figures(system)


def entry_of(row, values, warning="", peer_cpu=()):
    compare_sides = higher_is_better if row.unit == "/s" else lower_is_better
    cpu = cpu_of("tenfold") | cpu_of(row.peer_key, *peer_cpu)
    rounds = [{"tenfold": value, "peer": 1000, **cpu} for value in values]
    comparison = compare_sides(row.name, "tenfold", "peer", rounds, label=f"Row: {row.name}").with_warning(warning)
    return Guard(comparison, bound=1).to_documents()[0]


@pytest.mark.parametrize(
    ("row", "values", "cells"),
    [
        (RATE, [400, 500, 600], ["500/s", "1,000/s", "0.50 (0.40 to 0.60)", "slower"]),
        (RATE, [1600, 2000, 2100], ["2,000/s", "1,000/s", "2.00 (1.60 to 2.10)", "faster"]),
        (RATE, [1100, 2000, 2100], ["2,000/s", "1,000/s", "2.00 (1.10 to 2.10)", "not clearly different"]),
        (RATE, [900, 2000, 2100], ["2,000/s", "1,000/s", "2.00 (0.90 to 2.10)", "not clearly different"]),
        (RATE, [2000, 2000], ["2,000/s", "1,000/s", "2.00 (2.00 to 2.00)", "unknown: too few rounds"]),
        (LATENCY, [1600, 2000, 2500], ["2,000 ms", "1,000 ms", "0.50 (0.40 to 0.62)", "slower"]),
    ],
)
def test_a_speed_below_one_is_always_a_loss_and_only_agreeing_rounds_decide(row, values, cells):
    (shown,) = services.tabulate_services([entry_of(row, values)])
    assert shown[: RESULT + 1] == [row.service, row.peer, row.load, *cells]


@pytest.mark.parametrize(
    ("peer_cpu", "limit"),
    [
        ((0.9, 0.3, 0.6), "client (0.90 + 0.30, 60%)"),
        ((0.9, 1.1, 1.02), "client (0.90 + 1.10, 100%)"),
        ((0.6, 1.3, 0.97), "partly the client (0.60 + 1.30, 97%)"),
        ((0.3, 1.6, 0.97), "host (0.30 + 1.60, 97%)"),
        ((0.1, 1.0, 0.55), "servers (0.10 + 1.00, 55%)"),
    ],
)
def test_each_side_has_its_own_limit_with_the_cpu_use_that_shows_it(peer_cpu, limit):
    (cells,) = services.tabulate_services([entry_of(RATE, [2000] * 3, peer_cpu=peer_cpu)])
    assert cells[RESULT + 1 :] == ["servers (0.20 + 1.00, 60%)", limit]


def test_rounds_that_overlap_show_no_difference_even_if_every_pair_agrees():
    rounds = [{"tenfold": 1.1 * rate, "peer": rate} | cpu_of("tenfold") | cpu_of("etcd") for rate in (100, 150, 200)]
    entries = Guard(higher_is_better(RATE.name, "tenfold", "peer", rounds, label="Row"), bound=1).to_documents()
    (cells,) = services.tabulate_services(entries)
    assert cells[RESULT - 1 : RESULT + 1] == ["1.10 (1.10 to 1.10)", "not clearly different"]


def test_a_win_over_a_cold_peer_says_so():
    (cells,) = services.tabulate_services([entry_of(RATE, [2000] * 3, "it was not warm")])
    assert cells[RESULT] == "faster (it was not warm)"


@pytest.mark.long
def test_without_any_peer_each_of_the_six_is_named_with_how_to_install_it(tmp_path, monkeypatch, capsys):
    async def skip_queues(rounds, seconds):  # The real part would start a cluster, to measure Tenfold alone.
        return [higher_is_better(queue.RABBITMQ_NAME, "", "", [], rabbitmq.describe_missing(), label="Queues")]

    monkeypatch.setattr(shutil, "which", lambda program: None)
    monkeypatch.setattr(zookeeper, "JAR", tmp_path / "missing.jar")
    monkeypatch.setenv(kafka.CLASSPATH_VARIABLE, f"{tmp_path}/*:{tmp_path}/kafka_2.13-4.4.0.jar")
    monkeypatch.setitem(compare.COMPARISONS, "queue", skip_queues)
    arguments = ["bench", "compare", "--only", "services", "--out", str(tmp_path)]
    assert run_app(compose(arguments), arguments) == 0
    table = json.loads((tmp_path / "compare.json").read_text())["services"]
    assert [cells[RESULT] for cells in table["rows"]] == ["not measured"] * len(services.ROWS) and not table[
        "is_complete"
    ]
    assert {cells[0] for cells in table["rows"]} == {"keys", "locks", "queues", "streams", "blobs", "cache"}
    text = capsys.readouterr().out
    advice = " ".join(line for line in text.splitlines() if line.startswith("Not measured"))
    assert text.startswith("service")
    for remedy in ("etcd-server", "zookeeper", "rabbitmq-server", "KAFKA_CLASSPATH", "minio-server", "redis-server"):
        assert remedy in advice


@pytest.mark.parametrize("entry", ["*", "kafka_2.13-4.4.0.jar"])
def test_kafka_is_found_by_its_folder_or_by_its_jar(entry, tmp_path, monkeypatch):
    (tmp_path / "kafka_2.13-4.4.0.jar").touch()
    monkeypatch.setenv(kafka.CLASSPATH_VARIABLE, f"other.jar:{tmp_path / entry}")
    assert "Kafka is not installed" not in kafka.describe_missing()


@pytest.mark.parametrize(("rows", "is_copied"), [(services.ROWS, True), (services.ROWS[1:], False)])
def test_the_manual_opens_with_the_table_of_one_whole_run(rows, is_copied):
    entries = [entry_of(row, [123] * 3) for row in rows]
    host = {"machine": {"cpus": 2, "python": "3.11"}, "other_programs_cpu": 0.0}
    report = {"benchmark": "compare", "findings": entries, "services": services.to_document(entries), **host}
    page = manual.update_page(tree.read("docs/reference/benchmarks.md"), report)
    opening = page.partition("## Your own load")[0]
    assert ("| keys | etcd | puts by 64 separate clients | 123/s | 1,000/s | 0.12 " in opening) == is_copied
    assert "| Row: " not in page, "the table of all comparisons repeats none of these figures"


def test_every_row_has_a_guard_and_the_manual_states_how_each_peer_syncs():
    assert {row.name for row in services.ROWS} <= read_bounds().keys()
    page = tree.read("docs/reference/benchmarks.md")
    assert [system for system, text in services.DURABILITY.items() if f"| {system} | {text} |" not in page] == []
