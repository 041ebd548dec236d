"""A user's project, in which pytest runs as a process."""

import os
import subprocess
import sys
import tomllib

from tests.process.command import LIMIT_S, REPOSITORY, cluster_pids

PYTEST = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--strict-markers", "--tb=short"]


class Project:
    """A directory in which pytest finds the plugin, whether or not Tenfold is installed."""

    def __init__(self, root):
        self.root = root
        self.clusters = root / "tmp"
        self.clusters.mkdir()
        entry_points = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["entry-points"]
        metadata = root / "site" / "tenfold-0.dist-info"
        metadata.mkdir(parents=True)
        (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: tenfold\nVersion: 0\n")
        (metadata / "RECORD").write_text("tenfold/__init__.py,,\n")
        (metadata.parent / "tenfold").symlink_to(REPOSITORY / "tenfold")
        (metadata / "entry_points.txt").write_text(f"[pytest11]\ntenfold = {entry_points['pytest11']['tenfold']}\n")
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")} | {
            "PYTHONPATH": f"{metadata.parent}{os.pathsep}{REPOSITORY}",
            "TMPDIR": str(self.clusters),
            "REDIS_URL": "redis://the-users-own",
            "AWS_ENDPOINT_URL_SQS": "http://127.0.0.1:1",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        self.environment.pop("KAFKA_BOOTSTRAP_SERVERS", None)

    def write(self, tests, ini=""):
        (self.root / "test_user.py").write_text(tests)
        (self.root / "pytest.ini").write_text(f"[pytest]\ntestpaths = test_user.py\n{ini}")

    def run(self, *options):
        process = subprocess.run(
            [*PYTEST, *options],
            cwd=self.root,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=10 * LIMIT_S,
        )
        self.exit_code = process.returncode
        return process.stdout + process.stderr

    def left_behind(self):
        return [*self.clusters.glob("tenfold-*"), *cluster_pids(self.clusters)]
