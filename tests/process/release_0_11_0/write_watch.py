"""Write the folder `watch` with commit 244c92ee: a history of `chaos watch`, and what a killed watcher has left.

Run it in a checkout of that commit, as docs/internals/formats.md describes.

The first watcher sees a node killed and a node paused. Its history and the verdict of `chaos check` are kept. The
second is killed, so `abandoned.tar.xz` has its record and its data.
"""

import lzma
import signal
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from tenfold import SyncClient, SyncLocalCluster
from tests.process.command import LIMIT_S, TENFOLD, read_until, start_command
from tests.process.release_0_2_0.write_directory import portable

SIZE = {"nodes": 3, "shards": 2}


def write_history(cluster, home, output):
    history = home.with_name("run") / "history.jsonl"
    with start_command("chaos", "watch", "--dir", home, "--out", history.parent) as watcher:
        read_until(watcher, "The lock came free")
        for change, node, notice in [
            (cluster.kill, "n1", "n1 is down"),
            (cluster.restart, "n1", "n1 has restarted"),
            (cluster.pause, "n2", "n2 does not respond"),
            (cluster.resume, "n2", "n2 responds again"),
        ]:
            change(node)
            read_until(watcher, notice)
        watcher.send_signal(signal.SIGINT)
        watcher.communicate(timeout=LIMIT_S)
    (output / "history.jsonl.xz").write_bytes(lzma.compress(history.read_bytes()))
    verdict = subprocess.check_output([*TENFOLD, "chaos", "check", history.name, "--json"], cwd=history.parent)
    (output / "verdict.json").write_bytes(verdict)


def main(output):
    output.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        home = Path(scratch) / "cluster"
        with SyncLocalCluster(**SIZE, dir=home) as cluster, SyncClient.from_directory(home) as client:
            client.kv.put("mine", "kept")
            write_history(cluster, home, output)
            with start_command("chaos", "watch", "--dir", home, "--out", home.with_name("killed")) as watcher:
                read_until(watcher, "The lock came free")
                watcher.kill()
        with tarfile.open(output / "abandoned.tar.xz", "w:xz") as archive:
            archive.add(home, ".", filter=portable)


if __name__ == "__main__":
    main(Path(sys.argv[1]) / "watch")
