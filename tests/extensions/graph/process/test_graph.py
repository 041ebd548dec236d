"""`tenfold graph` on a real cluster."""

import pytest

from tests.process.command import run_failing, run_json, run_text

pytestmark = pytest.mark.long

CREATE = "CREATE p = (:Person {name: $name, age: $age})-[:KNOWS]->(:Person)"


def test_graphs_are_queried_listed_and_dropped(cluster_dir):
    options = "--graph", "people", "--param", "name=O'Hara", "--param", "age=30"
    assert "nodes created: 2" in run_text(cluster_dir, "graph", CREATE, *options)
    path = run_text(cluster_dir, "graph", "MATCH p = ()<--({name: $name}) RETURN p", *options)
    assert '(:Person)<-[:KNOWS]-(:Person {age: 30, name: "O\'Hara"})' in path
    answer = run_json(cluster_dir, "graph", "query", "MATCH (a)-[r]->() RETURN a.age AS age, r", "--graph", "people")
    relationship = {"id": "1", "type": "KNOWS", "start": "1", "end": "2", "properties": {}}
    assert answer == {"columns": ["age", "r"], "rows": [{"age": 30, "r": relationship}], "counters": {}}
    answer = run_json(cluster_dir, "graph", "--param", "name=NaN", "RETURN $name AS name")
    assert answer["rows"] == [{"name": "NaN"}]
    (graph,) = run_json(cluster_dir, "graph", "list")["graphs"]
    assert (graph["name"], graph["nodes"], graph["relationships"]) == ("people", 2, 1)
    temporal = "RETURN [date('2024-02-29'), duration('P1D')] AS t"
    assert run_json(cluster_dir, "graph", temporal)["rows"] == [{"t": ["2024-02-29", "P1D"]}]
    assert "[2024-02-29, P1D]" in run_text(cluster_dir, "graph", temporal)
    assert "point() is not supported" in run_failing(cluster_dir, "graph", "RETURN point({x: 1, y: 2})")
    run_text(cluster_dir, "graph", "drop", "people")
    assert "there is no graph" in run_failing(cluster_dir, "graph", "drop", "people")
