"""Clients and hosts that vanish, or that return after the cluster has moved on, in network namespaces."""

import asyncio
import re
import shutil
import subprocess
import sys
from pathlib import Path

import psycopg

from tenfold import Code
from tests.process.command import REPOSITORY
from tests.process.hosts.lab import START_TIMEOUT_S, isolated
from tests.refused import refused
from tests.waiting import until

CLIENT = """
import os, socket, sys, psycopg, redis
idle, running, answered = (psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) for _ in range(3))
for session in (idle, running, answered):
    session.execute("select pg_advisory_lock(pg_backend_pid())")
running.pgconn.send_query(b"select pg_sleep(600)")
answered.pgconn.send_query(b"select pg_advisory_lock(0)")
cache = redis.from_url(os.environ["REDIS_URL"])
cache.ping()
others = [socket.create_connection((sys.argv[1], int(port))) for port in sys.argv[2:]]
print("connected", flush=True)
sys.stdin.read()
"""


@isolated
async def test_a_vanished_client_loses_its_connections_and_locks_but_a_slow_one_does_not(lab):
    await lab.found(1, "--shards 1")
    variables = await lab.variables(1)
    observer, slow = (
        psycopg.connect(variables["DATABASE_URL"], sslrootcert=variables["TENFOLD_CA_FILE"], autocommit=True)
        for _ in range(2)
    )
    slow.pgconn.send_query(b"select repeat('x', 30000000)")  # It does not read, so its window fills.
    observer.execute("select pg_advisory_lock(0)")
    ports = re.findall(r"0\.0\.0\.0:(\d+)", lab.sh(1, "ss -Hltn"))
    assert len(ports) > 10
    options = {"env": lab.environment(**variables), "stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    program = lab.host(9).start(sys.executable, "-c", CLIENT, lab.ip(1), *ports, **options)
    assert await asyncio.to_thread(program.stdout.readline)
    lab.drop(9)
    observer.execute("select pg_advisory_unlock(0)")  # The reply to the waiting session is never acknowledged.
    await until(lambda: not observer.execute("select from pg_locks where locktype = 'advisory'").rowcount, 60)
    await until(lambda: not lab.sh(1, f"ss -Htn state established dst {lab.ip(9)}").strip(), 30)
    assert len(slow.pgconn.get_result().get_value(0, 0)) == 30_000_000


@isolated
async def test_a_cut_off_node_holds_up_no_new_token_and_stops_after_its_removal(lab):
    old_client = await lab.found(4)
    await old_client.blob.create("files", coding="2+1")
    lab.rule("iifname p1 oifname != p0")
    lab.rule("oifname p1 iifname != p0")
    _, output = await lab.cli(f"token --dir {lab.directory(2)} --rotate", via=(), on=2)
    lab.token = output.split()[0]
    client = await lab.client(1, 2, 3, deadline_s=30)
    await asyncio.gather(*(client.kv.put(f"key{number}", "value") for number in range(24)))
    await client.blob.put("files", "large", bytes(300_000))
    assert await client.blob.get("files", "large") == bytes(300_000)
    with refused(Code.UNAUTHENTICATED):
        await old_client.kv.get("key0")
    for words in ("fault list", "node remove n1 --drain"):
        code, output = await lab.cli(words)
        assert code == 0, output
    assert lab.runs(1)
    lab.heal()
    await until(lambda: not lab.runs(1), 20)
    assert "n1 was removed from the cluster" in lab.log(1) and all(map(lab.runs, (2, 3, 4)))


class GuideReader:
    """Types the commands of the guide into a shell on each host."""

    NAMES = ("", "one", "two", "three")

    def __init__(self, lab):
        self.lab = lab
        self.token = ""
        lab.names({f"{self.NAMES[host]}.example.com": host for host in (1, 2, 3)})

    def blocks(self, heading):
        section = (REPOSITORY / "docs/guides/several-hosts.md").read_text().split(f"## {heading}\n")[1].split("\n##")[0]
        return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)

    def start(self, host, script, **options):
        script = script.replace("/var/lib/tenfold", str(self.lab.directory(host))).replace("tenfold1-...", self.token)
        script = script.replace("--advertise two", f"--advertise {self.NAMES[host]}")
        variables = self.lab.environment(TENFOLD_TOKEN="")
        variables["PATH"] = f"{Path(sys.executable).parent}:{variables['PATH']}"
        return self.lab.host(host).start("sh", "-ec", script, env=variables, text=True, **options)

    def serve(self, host, script):
        with (self.lab.root / f"h{host}.log").open("a") as log:
            self.lab.nodes[host] = self.start(host, script, stderr=log, start_new_session=True)

    def run(self, host, script, expect=0):
        process = self.start(host, script, stdout=subprocess.PIPE)
        output, _ = process.communicate()
        print(script, output, sep="\n")
        assert process.returncode == expect
        return output.strip()


@isolated
async def test_the_guide_leads_from_three_hosts_through_the_loss_of_two_and_back(lab):
    reader = GuideReader(lab)
    first, others, anywhere = reader.blocks("Setting up")
    serve, print_token = first.splitlines()
    reader.serve(1, serve)
    await until(lambda: "1 of 3" in lab.log(1))
    lab.token = reader.token = reader.run(1, print_token)
    for host in (2, 3):
        reader.serve(host, others)
    await lab.ready(1, 2, 3)
    reader.run(0, anywhere)
    for host in (2, 3, 1):
        lab.kill(host)

    recover, verify = reader.blocks("Recovering from the loss of a majority")
    preview, confirm, print_token = recover.splitlines()
    assert "--yes declares the silent hosts dead" in reader.run(1, preview, expect=1)
    reader.run(1, confirm)
    for host in (2, 3):  # The old hosts return together, and form a majority.
        reader.serve(host, others)
    await lab.client(2, 3, deadline_s=START_TIMEOUT_S)
    lab.token = reader.token = reader.run(1, print_token)
    reader.serve(1, serve)
    await until(lambda: not lab.runs(2) and not lab.runs(3))
    for host in (2, 3):
        assert "has replaced its cluster" in lab.log(host)
        shutil.move(lab.directory(host), lab.root / f"old{host}")
        reader.serve(host, others)
    client = await lab.ready(1, 2, 3)
    assert reader.run(0, verify).endswith("hello")
    lab.kill(1, wipe=True)
    assert (await client.kv.get("greeting")).value == b"hello"
