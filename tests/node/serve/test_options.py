"""What `tenfold serve` refuses before it writes anything."""

import subprocess

import pytest
import yaml

from tenfold.cluster.security.token import Token
from tenfold.node.serve.options import ServeOptions, read_token
from tests.process.command import REPOSITORY, tenfold

FULL_TOKEN = f"tenfold1-{'0' * 64}::tenfold:s3cret"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("", "use --init on the first host"),
        ("--init --listen 0.0.0.0:7400", "--advertise: is needed"),
        ("--init --listen ::1:7400", "in brackets"),
        ("--join https://127.0.0.1:1", "leave out https://"),
        ("--init --listen 127.0.0.1:0", "needs a port"),
        ("--init --no-auth --listen 0.0.0.0:7400 --advertise a.invalid:7400", "only on loopback"),
        ("--init --token s3cret", "at least 16"),
        (f"--init --token {FULL_TOKEN}", "would start a second one"),
        ("--init --expect 0", "--expect: 0"),
        ("--init --election-timeout 10ms", "--election-timeout: 10ms"),
        (f"--join 127.0.0.1:1 --token {FULL_TOKEN} --election-timeout 2s", "--init: is needed"),
        ("--init --shards 0", "--shards: 0"),
        ("--init --name ../x", "--name: "),
        ("--init --port gopher=1", "PROTOCOL=PORT"),
        ("--init --port redis=70000", "needs a port"),
        ("--init --certificate-lifetime 1", "--certificate-lifetime: "),
        ("--join 127.0.0.1:1", "--token: is needed"),
        (f"--join 127.0.0.1:1 --token {FULL_TOKEN} --shards 3", "--init: is needed"),
        ("--join 127.0.0.1:1 --token-file /nonexistent", "No such file"),
    ],
)
def test_invalid_options_are_named_and_change_nothing(arguments, message, tmp_path, monkeypatch):
    monkeypatch.delenv("TENFOLD_TOKEN", raising=False)
    monkeypatch.setattr("tenfold.node.serve.host._lock", lambda _: pytest.fail("the options were accepted"))
    process = tenfold("serve", "--dir", tmp_path / "host", *arguments.split())
    assert process.returncode == 64 and message in process.stderr.decode() and b"s3cret" not in process.stderr
    assert not (tmp_path / "host").exists()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_token_file_may_come_from_any_editor_and_overrides_the_environment(encoding, tmp_path, monkeypatch):
    monkeypatch.setenv("TENFOLD_TOKEN", "from-the-environment")
    (tmp_path / "token").write_bytes(f"{FULL_TOKEN}\r\n".encode(encoding))
    assert str(read_token(None, tmp_path / "token")) == FULL_TOKEN
    assert read_token(None, None) == Token("from-the-environment")


@pytest.fixture
def without_node(monkeypatch):
    """Let `tenfold serve` return once it has prepared the directory."""
    monkeypatch.delenv("TENFOLD_TOKEN", raising=False)
    monkeypatch.setattr("tenfold.node.serve.host._lock", lambda _: None)
    monkeypatch.setattr("tenfold.node.serve.host.STOP_SIGNALS", ())
    monkeypatch.setattr("tenfold.node.serve.host._run_node", lambda _: None)


def test_no_auth_is_refused_for_a_cluster_that_has_a_secret(tmp_path, without_node):
    assert tenfold("serve", "--dir", tmp_path / "closed", "--init").returncode == 0
    process = tenfold("serve", "--dir", tmp_path / "closed", "--init", "--no-auth")
    assert process.returncode == 64 and b"--no-auth: " in process.stderr
    for _ in range(2):
        assert tenfold("serve", "--dir", tmp_path / "open", "--init", "--no-auth").returncode == 0


def test_a_restart_without_the_addresses_does_not_move_the_node_to_loopback(tmp_path, without_node):
    assert tenfold("serve", "--dir", tmp_path, "--init", "--advertise", "a.invalid:7400").returncode == 0
    process = tenfold("serve", "--dir", tmp_path)
    assert process.returncode == 64 and b"this node was at a.invalid:7400" in process.stderr
    assert tenfold("serve", "--dir", tmp_path, "--advertise", "b.invalid:7400").returncode == 0


def test_of_hosts_with_one_command_line_only_the_first_may_create_the_cluster():
    def may_create(advertise, token):
        return ServeOptions("0.0.0.0:1", advertise, True, ["a:1", "b:1"], Token.parse(token)).may_create

    assert may_create("a:1", "short")
    assert not may_create("b:1", "short") and not may_create("c:1", "short") and not may_create("a:1", FULL_TOKEN)


@pytest.mark.parametrize(("claim", "creator"), [("", "tenfold-0"), ("data-tenfold-3", "tenfold-3")])
def test_after_a_recovery_no_pod_but_the_survivor_may_create_a_cluster(claim, creator):
    manifests = yaml.safe_load_all((REPOSITORY / "deploy/kubernetes.yaml").read_text())
    stateful_set = next(manifest for manifest in manifests if manifest["kind"] == "StatefulSet")
    (container,) = stateful_set["spec"]["template"]["spec"]["containers"]
    script = container["command"][-1].replace("exec tenfold", "echo")

    def may_create(pod):
        variables = {"POD_NAME": pod, "POD_NAMESPACE": "shop", "RECOVERED_CLAIM": claim}
        words = subprocess.check_output(["/bin/sh", "-c", script], env=variables, text=True).split()
        advertise, join = (words[words.index(option) + 1] for option in ("--advertise", "--join"))
        return ServeOptions("0.0.0.0:1", advertise, "--init" in words, join.split(","), Token.parse("short")).may_create

    assert [pod for pod in ("tenfold-0", "tenfold-1", "tenfold-3") if may_create(pod)] == [creator]
