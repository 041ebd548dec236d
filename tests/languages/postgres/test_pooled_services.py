"""Services with the default settings of three connection pools recover from a failover, and lose nothing.

`-s` shows the errors and the time to recover of each service.
"""

import json
import sys

import pytest
import yaml

from tests.languages.programs import SOURCES, built, java
from tests.process.command import tenfold

FOLDER = SOURCES / "postgres"
CHECK = """
import json, os, psycopg
stored = {row[0] for row in psycopg.connect().execute("select path from orders")}
acknowledged = {json.loads(line)["path"] for line in open(os.environ["TENFOLD_SCRATCH"] + "/acknowledged.jsonl")}
assert acknowledged and acknowledged <= stored, acknowledged - stored
"""


def service(name):
    """Return the entry of `processes` for a service."""
    if name == "java":
        return {"command": java("postgres", "PooledService")}
    if name == "python":
        command = f"{sys.executable} -m gunicorn service:app --threads 8 -b 127.0.0.1:$PORT"
        return {"command": command, "env": {"PYTHONPATH": f"{FOLDER / 'python'}:{built('postgres', 'python')}"}}
    command = ["node", str(FOLDER / "node/service.js"), *(["--listen"] if name == "node" else [])]
    return {"command": command, "env": {"NODE_PATH": str(built("postgres", "node") / "node_modules")}}


@pytest.mark.parametrize(
    ("name", "fault"),
    [
        *((name, fault) for name in ("python", "node", "java") for fault in ("kill", "pause")),
        ("node-without-listener", "kill"),
    ],
)
def test_a_service_recovers_from_a_failover(name, fault, tmp_path):
    experiment = {
        "cluster": {"shards": 1},
        "setup": "psql -c 'create table orders (path text primary key)'",
        "processes": {"web": service(name) | {"serves": "APP_URL"}},
        "load": {"rate": 20, "requests": ["POST /orders/{n}"]},
        "duration": "20s",
        "timeline": [{"at": "3s", "for": "8s", "fault": fault, "target": "primary"}],
        "check": [sys.executable, "-c", CHECK],
        "expect": {"recovery": "15s"},
    }
    (tmp_path / "test.yaml").write_text(yaml.safe_dump(experiment))
    process = tenfold("chaos", "test", tmp_path / "test.yaml", "--out", tmp_path / "run")
    print(name, process.stdout.decode())
    assert process.returncode == 0, process.stderr.decode()
    result = json.loads((tmp_path / "run/report.json").read_text())
    assert result["primary_changes"] == 1 and result["faults"][0]["disturbed"] == ["postgres"]
    if fault == "pause":  # A kill may close only idle connections, and then no request fails.
        assert result["http"]["recovery_s"] > 0
    assert any("web.1 crashed" in note for note in result["notes"]) is (name == "node-without-listener")
