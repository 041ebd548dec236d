"""A program that lives on `--json`, as of commit 311a8cd. It stays as it was written for that commit.

python documents.py DIRECTORY
"""

import json
import subprocess
import sys


def tenfold(*arguments: str) -> dict:
    command = ["tenfold", *arguments, "--dir", sys.argv[1], "--json"]
    return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)


def of(document: dict, *names: str) -> list:
    return [document[name] for name in names]


up = tenfold("up")
assert of(up, "started", "replication_factor") == [[], 3] and len(up["leaders"]) == up["shards"] + 1
assert up["nodes"].keys() == {"n1", "n2", "n3"}

put = tenfold("kv", "put", "page", "text", "--ttl-ms", "60000")
assert tenfold("kv", "get", "page") == {"value": "text", "version": put["version"], "stale_ms": 0}
assert tenfold("kv", "scan", "--prefix", "page") == {
    "items": [{"key": "page", "version": put["version"], "value": "text"}],
    "cursor": None,
}
assert tenfold("kv", "count", "--prefix", "page") == {"count": 1}
assert tenfold("kv", "delete", "page") == {"found": True}
with open("pages.txt", "w") as file:
    file.write("first\nsecond\n")
loaded = tenfold("kv", "load", "pages.txt", "--prefix", "pages")
assert of(loaded, "acknowledged", "failed", "unknown", "malformed", "interrupted") == [2, 0, 0, 0, False]
assert [each["value"] for each in tenfold("kv", "dump", "--prefix", "pages")["items"]] == ["first", "second"]

taken = tenfold("lock", "acquire", "editor", "--ttl", "60", "--owner", "me")
(lock,) = [each for each in tenfold("lock", "list")["locks"] if each["name"] == "editor"]
assert of(lock, "mode", "waiters", "delay_remaining_ms") == ["exclusive", [], 0]
assert of(lock["holders"][0], "owner", "token") == ["me", taken["token"]] and lock["holders"][0]["remaining_ms"] > 0
tenfold("lock", "release", "editor", "--token", str(taken["token"]))

assert tenfold("kill", "n2") == {"action": "killed", "nodes": ["n2"]}
status = tenfold("status")
assert of(status, "shards", "replication_factor", "stuck") == [up["shards"], 3, ""]
assert [of(each, "node", "state") for each in status["nodes"]] == [["n1", "running"], ["n2", "down"], ["n3", "running"]]
assert of(tenfold("restart", "n2"), "action", "nodes") == ["restarted", ["n2"]]
ring = tenfold("ring")["shards"]
assert [each["shard"] for each in ring] == list(range(up["shards"] + 1)) and ring[0]["arc"] is None
assert {replica["node"] for each in ring for replica in each["replicas"]} == {"n1", "n2", "n3"}
assert {node["address"] for node in tenfold("status")["nodes"]} == set(up["nodes"].values())
print("ok")
