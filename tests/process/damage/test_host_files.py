"""The sweep over the files that `tenfold serve` adds, or keeps otherwise than the launcher.

The first host is damaged beside two healthy ones. It either repairs the file, or exits with the file's name before it
contacts a peer. None of these files holds a replica, so the state of the third host makes no difference.
"""

import shutil
from pathlib import Path

import pytest

from tests.process.command import run_text, wait_until
from tests.process.damage.damages import DAMAGES, damage_file, files_by_kind
from tests.process.damage.kinds import KINDS
from tests.process.served_hosts import CHOSEN_TOKEN, client_of, three_hosts

pytestmark = pytest.mark.extended

ROTATED = ("master-keys", "n1/trust/secrets")
FILES = (*ROTATED, "n1/node.json", "n1/trust/ca.pem", "n1/trust/ca.key", "n1/trust/founding")
CASES = [(name, damage) for name in FILES for damage in DAMAGES if damage != "older" or name in ROTATED]


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    """Three running hosts with an encrypted object. A copy of the first predates a rotation of its keys and secret."""
    with three_hosts(tmp_path_factory.mktemp("hosts")) as hosts:
        first, *others = hosts
        first.start("--init", "--expect", 3, "--shards", 1, "--protocols", "none", token=CHOSEN_TOKEN)
        for host in others:
            host.start("--join", first.address, token=CHOSEN_TOKEN)
        for host in hosts:
            host.wait_until_ready()
        with client_of(first, CHOSEN_TOKEN) as client:
            client.blob.create("encrypted", encrypted=True)
            client.blob.put("encrypted", "object", b"content")
        shutil.copytree(first.directory, first.directory.with_name("older"), ignore=shutil.ignore_patterns("state"))
        run_text(first.directory, "blob", "rotate-key")
        run_text(first.directory, "token", "--rotate-secret")
        files_by_kind(first.directory, {name: name for name in FILES} | KINDS)
        yield hosts


@pytest.mark.parametrize(("name", "damage"), CASES)
def test_host(hosts, name, damage):
    first, second, _ = hosts
    first.stop()
    first.log_path.unlink()
    path = first.directory / name
    intact, master_keys = path.read_bytes(), (second.directory / "master-keys").read_bytes()
    try:
        assert damage_file(path, damage, first.directory.with_name("older") / name)
        first.start()
        wait_until(lambda: first.process.poll() is not None or first.probe("/readyz")[0] == 200, "it hangs")
        if first.process.poll() is not None:
            log = first.log_path.read_text()
            assert Path(name).name in log.splitlines()[-1] and "Traceback" not in log and name != "master-keys", log
            return
        if name in ROTATED:
            first.wait_for(lambda: path.exists() and path.read_bytes() == intact, "the file is not repaired")
        assert (second.directory / "master-keys").read_bytes() == master_keys
        with client_of(first, CHOSEN_TOKEN) as client:
            assert client.blob.get("encrypted", "object") == b"content"
    finally:
        first.stop()
        path.write_bytes(intact)
