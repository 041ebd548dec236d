"""`tenfold serve` and `tenfold token` with real processes. The hosts are addresses on loopback."""

import asyncio
import json
import os
import shutil
import signal
import ssl
import subprocess
import time

import psutil
import pytest

from tenfold import Code, LocalCluster, SyncClient
from tenfold.client.client import Client
from tenfold.cluster.security.addresses import split_address
from tenfold.cluster.security.token import Token
from tenfold.node.config import read_config
from tenfold.node.serve import duplicates
from tests.process.command import LIMIT_S, TENFOLD, run_text, tenfold, wait_until
from tests.process.served_hosts import CHOSEN_TOKEN, DEADLINE_S, client_of, three_hosts
from tests.refused import refused

CONTAINER = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")


@pytest.fixture
def hosts(tmp_path):
    with three_hosts(tmp_path) as hosts:
        yield hosts


def assert_refused(host, token):
    with refused(Code.UNAUTHENTICATED, "token"), client_of(host, token):
        pass


@pytest.mark.long
def test_three_hosts_survive_a_kill_and_a_rotation_and_reveal_no_secret(hosts):
    first, second, third = hosts
    init = ("--init", "--expect", 3, "--shards", 1)
    first.start(*init)
    first.wait_for_log("1 of 3 hosts")
    assert (first.probe("/livez")[0], first.probe("/readyz")[0]) == (200, 503)
    token = run_text(first.directory, "token")
    with refused(Code.UNAVAILABLE, "1 of 3 hosts"):
        asyncio.run(first.call_status())
    second.start("--join", first.address, "--token", token)
    third.start("--join", first.address, token=token)
    for host in hosts:
        host.wait_until_ready()
    with client_of(second, token) as client:
        client.kv.put("private-key", "private-value")
        first.stop()
        assert client.kv.get("private-key").value == b"private-value"
    old = first.secrets()
    for host in (second, third):
        node = psutil.Process(host.process.pid)
        assert old.token_secret not in str([node.cmdline(), node.environ()])
        assert (host.directory / "master-keys").read_bytes() == (first.directory / "master-keys").read_bytes()

    rotation = tenfold("token", "--rotate", "--rotate-secret", "--dir", third.directory)
    new_token = rotation.stdout.decode().strip()
    assert rotation.returncode == 0 and b"n1 did not confirm" in rotation.stderr
    first.start(*init)  # It was down during the rotation.
    first.wait_for(lambda: all(host.secrets().version == 2 for host in hosts), "the rotation never arrived")
    for host in hosts:
        assert_refused(host, token)
        assert_refused(host, str(Token(old.secret, ca_hash=Token.parse(token).ca_hash)))
    with client_of(first, new_token) as client:
        assert client.kv.get("private-key").value == b"private-value"

    status, metrics = second.probe("/metrics")
    assert status == 200 and "private" not in metrics
    assert second.stop(signal.SIGTERM) == 0
    new = first.secrets()
    published = metrics + "".join(host.log_path.read_text() for host in hosts)
    assert not [text for text in (old.secret, old.token_secret, new.secret, new.token_secret) if text in published]


@pytest.mark.extended
def test_hosts_with_one_command_line_start_in_any_order_and_the_first_rejoins_without_its_directory(hosts):
    first, second, third = hosts
    arguments = ("--init", "--expect", 3, "--shards", 1, "--join", ",".join(host.address for host in hosts))
    for host in (second, third):
        host.start(*arguments, token=CHOSEN_TOKEN)
    third.wait_for_log(f"waiting for {first.address}")
    assert third.stop(signal.SIGTERM) == 0
    for host in (third, first):
        host.start(*arguments, token=CHOSEN_TOKEN)
    with client_of(second, CHOSEN_TOKEN) as client:
        client.kv.put("key", "value")
        for host in hosts:
            host.wait_until_ready()
        first.stop()
        shutil.rmtree(first.directory)
        first.start(*arguments, token=CHOSEN_TOKEN)
        first.wait_for_log('"lost": true')  # It has not taken itself for a founder, which may vote at once.
        first.wait_for(first.votes_in_all_shards, "its replicas were never rebuilt")
        assert first.status().node == "n1"
        third.stop()
        assert client.kv.get("key").value == b"value"


@pytest.mark.long
def test_a_waiting_founder_joins_a_cluster_that_appears_and_a_started_one_misleads_nobody(hosts):
    first, second, stray = hosts
    addresses = ",".join(host.address for host in (first, second))
    settings = ("--init", "--shards", 1, "--protocols", "none")
    first.start(*settings, "--expect", 3, "--join", addresses, token=CHOSEN_TOKEN)
    stray.start(*settings, "--join", f"{stray.address},{second.address}", token=CHOSEN_TOKEN)
    first.wait_for_log("1 of 3 hosts")
    stray.wait_until_ready()
    abandoned_ca = (first.directory / "n1/trust/ca.pem").read_bytes()
    second.start(*settings, token=CHOSEN_TOKEN)
    with client_of(first, CHOSEN_TOKEN) as client:  # It meets the abandoned CA first.
        client.kv.put("key", "value")
    assert [path.read_bytes() for path in first.directory.glob(".abandoned/*/n1/trust/ca.pem")] == [abandoned_ca]
    for _ in range(10):  # A client starts at a random address.
        with SyncClient(f"{stray.address},{addresses}", token=CHOSEN_TOKEN, deadline_s=DEADLINE_S) as client:
            assert client.kv.get("key").value == b"value"
    login = os.environ | {"TENFOLD_ADDRESS": f"{stray.address},{addresses}", "TENFOLD_TOKEN": CHOSEN_TOKEN}
    assert subprocess.check_output([*TENFOLD, "kv", "get", "key"], env=login, timeout=LIMIT_S).strip() == b"value"
    with client_of(stray, CHOSEN_TOKEN) as client:
        assert client.kv.get("key") is None


@pytest.mark.extended
def test_a_lone_host_grows_into_a_replicated_cluster_whose_certificates_renew_themselves(hosts):
    first, second, third = hosts
    short_lived = ("--certificate-lifetime", 6)
    first.start("--init", "--shards", 1, *short_lived, token=CHOSEN_TOKEN)
    with client_of(first, CHOSEN_TOKEN) as client:
        client.kv.put("key", "value")
    first_certificate = ssl.get_server_certificate(split_address(first.address))
    expired_at = time.time() + 7

    second.start("--join", first.address, token=CHOSEN_TOKEN + "x")
    assert second.process.wait(LIMIT_S) == 1 and "does not know this token" in second.log_path.read_text()
    for host in (second, third):
        host.start("--join", first.address, *short_lived, token=CHOSEN_TOKEN)
    for host in (second, third):
        host.wait_until_ready()
        host.wait_for(host.votes_in_all_shards, "it never got its replicas")
    assert {host.status().node for host in hosts} == {"n1", "n2", "n3"}

    wait_until(lambda: time.time() > expired_at, "time stands still")
    assert ssl.get_server_certificate(split_address(first.address)) != first_certificate
    third.stop()
    third.start(*short_lived)  # All its connections are new, in both directions.
    third.wait_until_ready()
    second.stop()
    with client_of(third, CHOSEN_TOKEN) as client:
        client.kv.put("other key", "value")
        assert client.kv.get("key").value == b"value"


@pytest.mark.long
def test_as_process_1_of_a_container_it_stops_cleanly(hosts):
    if subprocess.run([*CONTAINER, "true"], stderr=subprocess.DEVNULL).returncode:
        pytest.skip("only root can create a process namespace")
    host = hosts[0]
    host.start("--init", "--shards", 1, prefix=CONTAINER)
    host.wait_until_ready()
    second = subprocess.run([*TENFOLD, "serve", "--dir", host.directory], capture_output=True, timeout=LIMIT_S)
    assert second.returncode == 1 and b"already running" in second.stderr
    (process_1,) = psutil.Process(host.process.pid).children()
    process_1.terminate()
    assert host.process.wait(LIMIT_S) == 0


async def test_a_local_cluster_keeps_its_transport_and_rotates_its_secret(tmp_path):
    cluster = LocalCluster(nodes=1, shards=1, dir=tmp_path / "c", protocols=["none"], transport="socket")
    async with asyncio.timeout(LIMIT_S), cluster:
        old = cluster.settings.protocols.secret
        rotation = await asyncio.to_thread(
            subprocess.run, [*TENFOLD, "token", "--rotate-secret", "--dir", cluster.layout.root], capture_output=True
        )
        assert (rotation.returncode, rotation.stderr) == (0, b"")
        with refused(Code.UNAUTHENTICATED, "rotated"):
            await Client(cluster.addresses, token=old).start()
        async with Client(cluster.addresses, token=rotation.stdout.decode(), deadline_s=DEADLINE_S) as client:
            await client.kv.put("key", "value")
        assert json.loads((cluster.layout.node_directory("n1") / "node.json").read_text())["transport"] == "socket"


@pytest.mark.long
def test_a_removed_host_does_not_run_again_and_the_proxy_warns_of_a_rotated_token(hosts):
    first, second, third = hosts
    first.start("--init", "--shards", 1, "--replicas", 1, "--protocols", "redis", token=CHOSEN_TOKEN)
    second.start("--join", first.address, token=CHOSEN_TOKEN)
    second.wait_until_ready()
    with third.log_path.open("wb") as log:  # The third host is the client's machine.
        proxy = [*TENFOLD, "proxy", "--dir", first.directory]
        third.process = subprocess.Popen(proxy, stdout=subprocess.DEVNULL, stderr=log)

    run_text(first.directory, "node", "remove", "n2", "--drain")
    second.process.wait(LIMIT_S)
    second.start()
    assert second.process.wait(LIMIT_S) != 0 and "n2 was removed from the cluster" in second.log_path.read_text()

    third.wait_for_log("forwarding")
    run_text(first.directory, "token", "--rotate")
    third.wait_for_log("the token has been rotated")


@pytest.mark.extended
def test_a_host_refuses_to_run_twice_or_with_other_founding_settings(hosts, monkeypatch):
    first, copy, _ = hosts
    first.start("--init", "--shards", 3, "--protocols", "none", token=CHOSEN_TOKEN)
    with client_of(first, CHOSEN_TOKEN) as client:
        client.kv.put("key", "value")
    shutil.copytree(first.directory, copy.directory)
    copy.start()
    assert copy.process.wait(LIMIT_S) != 0 and "copies of one cluster" in copy.log_path.read_text()
    assert b"copies of one cluster" in tenfold("reset", "--yes", "--dir", copy.directory).stderr

    node_file = copy.directory / "n1/node.json"
    intact = node_file.read_bytes()
    monkeypatch.setattr(duplicates, "check_host_is_no_copy", lambda _: None)  # As on another machine.
    with refused(Code.ALREADY_EXISTS, f"n1 is already running at {first.address}"):
        asyncio.run(duplicates.check_not_running_elsewhere(node_file.parent, read_config(intact, node_file)))

    first.stop()
    node_file.write_bytes(intact.replace(b'"shards":3', b'"shards":2'))
    for witness in ("n1", "the cluster"):  # Without its record, the directory is like that of an earlier release.
        copy.start()
        assert copy.process.wait(LIMIT_S) != 0
        assert f"shards is 2, but {witness} was created with 3" in copy.log_path.read_text()
        (node_file.parent / "founded").unlink(missing_ok=True)
    node_file.write_bytes(intact)
    copy.start()
    with client_of(copy, CHOSEN_TOKEN) as client:
        assert client.kv.get("key").value == b"value"
