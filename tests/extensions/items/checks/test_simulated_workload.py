"""The simulator treats an extension's workload like those of the core."""

import json

import pytest

from tenfold.chaos.sim_cli import app
from tenfold.client.cli.output import run_app


@pytest.mark.long
def test_the_table_has_the_guarantees_of_items(capsys):
    assert run_app(app, ["run", "--workload", "items", "--seed", "1", "--duration", "3s", "--json"], name="sim") == 0
    results = {row["name"]: row["result"] for row in json.loads(capsys.readouterr().out)["guarantees"]}
    assert results["items-linearizable"] == "held"
