"""`tenfold chaos explore` with real processes, an unchanged client and a real node."""

import json
import shutil
import signal
import subprocess
import sys
from textwrap import dedent, indent

import psutil
import pytest
import yaml

from tenfold.extensions.explorer.bench.explore.command import PROGRAMS
from tests.process.explorations import TENFOLD, assert_ok, chaos

PRELUDE = """\
import os, sys, time, threading, uuid, redis
store = redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)
NAIVE = "--naive" in sys.argv
"""


@pytest.fixture
def write(tmp_path):
    """Write an experiment whose steps and worker are the given pieces of Python."""

    def write(worker=None, replicas=1, wait=True, **steps):
        def script(name, source):
            (tmp_path / f"{name}.py").write_text(f"{PRELUDE}def main():\n{indent(dedent(source), '    ')}\nmain()\n")
            return f'{sys.executable} {name}.py "$@"'

        document = {name: script(name, source) for name, source in steps.items()}
        if worker:
            document["processes"] = {"worker": {"command": script("work", worker), "replicas": replicas, "wait": wait}}
        (tmp_path / "app.yaml").write_text(yaml.safe_dump(document))

    return write


def only_finding(directory, *options):
    result = chaos(directory, "explore", "app.yaml", *options, "--", "--naive")
    assert len(result["findings"]) == 1, result
    return result["findings"][0]


def test_a_crash_between_two_requests_is_one_finding_that_replays_from_another_directory(write, tmp_path):
    write(setup="store.rpush('todo', 1)", worker="while job := store.lpop('todo'): store.rpush('done', job)")
    finding = only_finding(tmp_path, "--faults", "crash")
    assert "just after the first LPOP of worker" in finding["summary"]
    assert finding["also"] == ["crash-before at RPUSH done #1 of worker"]
    (tmp_path / "elsewhere").mkdir()
    assert chaos(tmp_path / "elsewhere", "replay", finding["replay"])["findings"][0]["summary"] == finding["summary"]


@pytest.mark.extended
def test_the_command_is_killed_only_with_a_rerun_or_an_invariant(write, tmp_path):
    steps = "for key in ['payment', 'order'] if NAIVE else ['order', 'payment']: store.set(key, 1)"
    write(command=steps, invariant="assert store.get('order') or not store.get('payment')")
    assert "the invariant exited" in only_finding(tmp_path, "--faults", "crash")["summary"]
    assert_ok(tmp_path, "--faults", "crash")
    write(command="store.incr('n') if NAIVE else store.set('n', 1)")
    assert only_finding(tmp_path, "--faults", "crash", "--rerun")["verdict"] == "differs"
    assert_ok(tmp_path, "--faults", "crash", "--rerun", "--jobs", "2")


@pytest.mark.extended
def test_the_lock_of_a_dead_background_worker_expires_early(write, tmp_path):
    worker = """
        with store.lock('lock', timeout=300):
            store.set('done', 1)
        store.blpop('nothing')
    """
    write(worker=worker, wait=False, check="assert store.get('done')")
    assert assert_ok(tmp_path, "--faults", "crash")["coverage"]["passed"] >= 4


@pytest.mark.extended
def test_a_race_between_two_threads(write, tmp_path):
    command = """
        def add():
            store.set('n', int(store.get('n') or 0) + 1)
        first = threading.Thread(target=add)
        first.start()
        for _ in range(50):
            first.join(0.02)
            if store.exists('n'):
                break
        add()
    """
    write(setup="store.set('warm', 1)", command=command, check="assert store.get('n') == '2'")
    finding = only_finding(tmp_path, "--faults", "race", "--fail-fast")
    assert "overtaken by the SET of another connection" in finding["summary"]


@pytest.mark.extended
def test_a_lock_survives_a_race_but_not_a_stall(write, tmp_path):
    worker = """
        with store.lock('lock', timeout=300, raise_on_release_error=False):
            store.set('n', int(store.get('n') or 0) + 1)
    """
    write(worker=worker, replicas=2)
    assert "fencing token" in only_finding(tmp_path, "--faults", "stall", "--fail-fast")["remedy"]
    assert_ok(tmp_path, "--faults", "race")


@pytest.mark.extended
def test_a_command_that_hangs_is_a_finding(write, tmp_path):
    write(command="try: store.set('n', 1)\nexcept redis.RedisError: threading.Event().wait()")
    options = ("--faults", "error", "--timeout", "5s", "--fail-fast")
    assert "did not finish in time" in only_finding(tmp_path, *options)["summary"]


@pytest.mark.long
def test_an_interrupt_keeps_the_findings_and_leaves_no_process(write, tmp_path):
    write(worker="store.incr('n')\nfor number in range(200): store.set(f'key:{number}', 1)")
    words = [*TENFOLD, "explore", "app.yaml", "--json", "--faults", "crash"]
    with psutil.Popen(words, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as run:
        assert any("1 finding" in line for line in run.stderr)
        children = run.children(recursive=True)
        run.send_signal(signal.SIGINT)
        result = json.loads(run.communicate()[0])
    assert (len(result["findings"]), result["complete"]) == (1, False)
    _, alive = psutil.wait_procs(children, timeout=10)
    assert [child for child in alive if child.status() != psutil.STATUS_ZOMBIE] == []


@pytest.mark.extended
@pytest.mark.skipif(not shutil.which("node"), reason="Node.js is not installed")
def test_a_program_in_javascript(tmp_path):
    (tmp_path / "index.mjs").write_text("""
        const url = new URL(process.env.ELASTICSEARCH_URL);
        const login = btoa(`${url.username}:${url.password}`);
        const headers = { authorization: `Basic ${login}`, "content-type": "application/json" };
        const send = () => fetch(url.origin + process.argv[2], { method: "POST", headers, body: '{"item": "tea"}' });
        await send().catch(send);
    """)
    words = ("explore", "--faults", "lose-reply", "--", "node", "index.mjs")
    assert "has another copy" in chaos(tmp_path, *words, "/orders/_doc")["findings"][0]["summary"]
    assert chaos(tmp_path, *words, "/orders/_doc/first")["verdict"] == "ok"


@pytest.mark.extended
def test_a_second_charge_at_a_stub_is_found_without_a_check(write, tmp_path):
    write(
        command="""
        from urllib.request import Request, urlopen
        for attempt in "12":
            headers = {"Idempotency-Key": attempt if NAIVE else "order"}
            try: return urlopen(Request(os.environ["PAY"] + "/charges", b"order=1", headers))
            except OSError: pass
        """
    )
    with (tmp_path / "app.yaml").open("a") as file:
        file.write("dependencies: {payments: {variable: PAY, stub: {}}}\n")
    finding = only_finding(tmp_path, "--faults", "lose-reply:payments")
    assert "is applied twice" in finding["summary"] and "another copy" in finding["summary"]
    assert_ok(tmp_path, "--faults", "lose-reply")
    result = chaos(tmp_path, "test", "app.yaml", "--faults", "lose-reply", "--nodes", "1", "--shards", "1")
    assert [fault["target"] for fault in result["faults"]] == ["payments"]


@pytest.mark.extended
def test_work_behind_a_long_lock_is_delayed_and_work_that_is_skipped_is_lost(write, tmp_path):
    worker = """
    while not (is_held := store.set('lock:job', 1, nx=True, ex=3600)) and not NAIVE: time.sleep(0.05)
    if is_held: store.pipeline().set('done', 1).delete('lock:job').execute()
    time.sleep(600)
    """
    write(worker=worker, wait=False, check="assert store.get('done')")
    result = assert_ok(tmp_path, "--faults", "crash")
    assert any("delayed until the timeout of the key lock:job" in note for note in result["notes"])
    only_finding(tmp_path, "--faults", "crash", "--fail-fast")


@pytest.mark.extended
@pytest.mark.parametrize(("arguments", "verdict"), [([], "ok"), (["--naive"], "violation")])
def test_a_message_that_is_left_after_a_broken_download_is_delivered_again(tmp_path, arguments, verdict):
    words = (PROGRAMS / "finally_acknowledged.yaml", "--faults", "cut-reply:s3", "--fail-fast", "--", *arguments)
    assert chaos(tmp_path, "explore", *words)["verdict"] == verdict


@pytest.mark.extended
def test_a_race_between_tasks_that_share_a_connection_is_found_and_replays(write, tmp_path):
    command = """
        import asyncio, redis.asyncio
        client = redis.asyncio.from_url(os.environ["REDIS_URL"])
        async def add(delay_s):
            await asyncio.sleep(delay_s)
            await client.set('n', int(await client.get('n')) + 1)
        async def both():
            await client.ping()
            await asyncio.gather(add(0), add(0.8))
        asyncio.run(both())
    """
    write(setup="store.set('n', 0)", command=command, check="assert store.get('n') == '2'")
    finding = only_finding(tmp_path, "--fail-fast")
    assert (finding["cause"], finding["process"], finding["intermittent"]) == ("lost-update", "command", False)
    assert [call["op"] for call in finding["faults"][0]["order"]] == ["GET", "GET", "SET", "SET"]
    assert chaos(tmp_path, "test", finding["replay"])["findings"][0]["cause"] == "lost-update"


@pytest.mark.extended
def test_a_relay_that_polls_in_transactions_is_idle_and_a_heartbeat_is_named(write, tmp_path):
    setup = """
        import psycopg
        psycopg.connect(os.environ["DATABASE_URL"], autocommit=True).execute(
            "CREATE TABLE outbox (event text); INSERT INTO outbox VALUES ('placed')")
    """
    worker = """
        import psycopg
        database = psycopg.connect(os.environ["DATABASE_URL"])
        while True:
            if database.execute("SELECT event FROM outbox FOR UPDATE SKIP LOCKED").fetchall():
                store.set('published', 1)
                database.execute("DELETE FROM outbox")
            database.commit()
            store.set('alive', time.time())
            time.sleep(0.05)
    """
    write(setup=setup, worker=worker, wait=False, check="assert store.get('published')")
    result = assert_ok(tmp_path, "--faults", "lose-reply:postgres")
    assert result["notes"] == ["worker repeats SET alive for ever, so that does not count as work"]
    assert result["coverage"]["planned"] == 1, "the commit of an empty poll gets no plan"


@pytest.mark.extended
def test_an_id_that_a_rollback_has_shifted_is_no_finding(write, tmp_path):
    setup = """
        import psycopg
        psycopg.connect(os.environ["DATABASE_URL"], autocommit=True).execute("CREATE TABLE orders (id serial)")
    """
    command = """
        import psycopg
        for attempt in 1, 2:
            try:
                with psycopg.connect(os.environ["DATABASE_URL"]) as database:
                    (number,) = database.execute("INSERT INTO orders DEFAULT VALUES RETURNING id").fetchone()
                return store.mset({'order': number, 'quantity': attempt if NAIVE else 1})
            except psycopg.OperationalError: pass
    """
    write(setup=setup, command=command)
    result = assert_ok(tmp_path, "--faults", "lose-request:postgres")
    assert [(entry["rule"], entry["place"]) for entry in result["excused"]] == [
        ("varies-without-faults", "redis:db0/order")
    ]
    differences = only_finding(tmp_path, "--faults", "lose-request:postgres", "--fail-fast")["differences"]
    assert [difference["place"] for difference in differences] == ["redis:db0/quantity"]


@pytest.mark.extended
def test_the_setup_runs_once_and_a_search_is_resumed_until_its_program_changes(write, tmp_path):
    setup = "open('setups.log', 'a').write('x')\nstore.set('stock', 5)"
    write(setup=setup, command="store.set('sold', store.get('stock'))", invariant="assert store.get('stock') == '5'")
    first = assert_ok(tmp_path, "--faults", "error", "--require-complete", "--out", "first")
    assert (first["coverage"]["tried"], (tmp_path / "setups.log").read_text()) == (4, "x")
    options = ("--faults", "error", "--resume", "first")
    assert assert_ok(tmp_path, *options)["coverage"]["reused"] == 4
    (tmp_path / "command.py").write_text((tmp_path / "command.py").read_text() + "\n")
    changed = assert_ok(tmp_path, *options)
    assert (changed["coverage"]["reused"], "command.py has changed" in changed["notes"][0]) == (0, True)


@pytest.mark.long
def test_a_test_runner_whose_assertion_catches_a_doubled_write_has_not_given_up(write, tmp_path):
    command = """
        import unittest

        def test_deposit():
            try:
                store.incrby("balance", 100)
            except redis.ConnectionError:
                store.incrby("balance", 100)
            assert store.get("balance") == "100", "wrong balance"
            store.incrby("balance", 500)

        suite = unittest.TestSuite([unittest.FunctionTestCase(test_deposit)])
        sys.exit(not unittest.TextTestRunner().run(suite).wasSuccessful())
    """
    write(command=command)
    finding = only_finding(tmp_path, "--faults", "lose-reply", "--fail-fast")
    assert finding["cause"] == "non-idempotent-retry"
    assert "returns 200 instead of 100" in finding["summary"] and "wrong balance" in finding["summary"]
