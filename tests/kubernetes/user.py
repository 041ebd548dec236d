"""A user of one Kubernetes namespace, who follows docs/guides/several-hosts.md on a machine without cluster DNS."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile

from tests.kubernetes.components import ENVIRONMENT, KUBECONFIG, LOGS
from tests.process.command import REPOSITORY

GUIDE = REPOSITORY / "docs/guides/several-hosts.md"
TIMEOUT_S = 900


def guide_block(containing):
    """Return the one shell block of the guide that contains a text."""
    blocks = re.findall(r"^```sh\n(.*?)^```$", GUIDE.read_text(), re.MULTILINE | re.DOTALL)
    (block,) = (block for block in blocks if containing in block)
    return block


def run_script(script, **options):
    """Run a script, and then end its background processes. Those would keep pipes open, so the output goes to files."""
    command = ["bash", "-eu", "-o", "pipefail", "-c", script]
    with TemporaryFile("w+") as stdout, TemporaryFile("w+") as stderr:
        streams = {"stdin": subprocess.DEVNULL, "stdout": stdout, "stderr": stderr}
        process = subprocess.Popen(command, process_group=0, **streams, **options)
        try:
            process.wait(TIMEOUT_S)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        stdout.seek(0)
        stderr.seek(0)
        return subprocess.CompletedProcess(command, process.returncode, stdout.read(), stderr.read())


class User:
    """Has a new namespace, and a directory with a copy of deploy/. All commands go to a transcript in LOGS."""

    def __init__(self, namespace, directory):
        self.namespace = namespace
        self.directory = directory
        self._transcript = LOGS / f"{namespace}.log"
        self._transcript.write_text("")
        shutil.copytree(REPOSITORY / "deploy", directory / "deploy")
        self.environment = ENVIRONMENT | {
            "PATH": f"{Path(sys.executable).parent}:{ENVIRONMENT['PATH']}",
            "HOME": str(directory),
            "KUBECONFIG": str(shutil.copy(KUBECONFIG, directory)),
            "LANG": "C.UTF-8",
        }
        self.run(f"""
            kubectl create namespace {namespace}
            kubectl label namespace {namespace} pod-security.kubernetes.io/enforce=restricted
            kubectl config set-context --current --namespace {namespace}
            kubectl wait serviceaccount/default --for=create --timeout=1m
        """)

    def attempt(self, script):
        """Run a shell script, and return its exit code and its output."""
        began = time.monotonic()
        with self._transcript.open("a") as transcript:
            print(f"$ {script.strip()}", file=transcript, flush=True)
            result = run_script(script, cwd=self.directory, env=self.environment)
            outcome = f"[exit {result.returncode} after {time.monotonic() - began:.0f} s]"
            print(result.stdout, result.stderr, outcome, sep="", end="\n\n", file=transcript)
        return result

    def run(self, script):
        """Run a shell script that must succeed, and return what it printed."""
        result = self.attempt(script)
        assert result.returncode == 0, f"{script}\n{result.stdout}\n{result.stderr}"
        return result.stdout

    def follow(self, containing):
        """Run the block of the guide that contains a text."""
        return self.run(guide_block(containing))

    def tenfold(self, arguments, pod="tenfold-0"):
        """Run a command in a node's pod, and return its JSON result."""
        return json.loads(self.run(f"kubectl exec {pod} -- tenfold {arguments} --dir /data/host --json"))

    def get(self, resource):
        return json.loads(self.run(f"kubectl get {resource} --output json"))

    def replicas_by_node(self):
        return {member["node"]: len(member["replicas"]) for member in self.tenfold("node list")["members"]}

    def wait_for_pods(self, count):
        for number in range(count):
            self.run(f"kubectl wait pod/tenfold-{number} --for=create --timeout=5m")
            self.run(f"kubectl wait pod/tenfold-{number} --for=condition=Ready --timeout=5m")

    def leave(self):
        """Add the events and the pods' logs to the transcript, and free the machine for the next user."""
        self.attempt("""
            kubectl get pods,events --output wide
            for pod in $(kubectl get pods --output name); do kubectl logs $pod --prefix --tail 300 || true; done
        """)
        self.run("kubectl delete statefulsets,jobs,pods --all")
