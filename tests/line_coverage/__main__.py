"""`make coverage`: run the tests of the core, and report the lines that no process has executed.

The core is Raft, storage, placement, backups, and the engines and clients of the six core services. recorder.py
collects the lines, and coverage.py writes the reports. The arguments are passed to pytest.
"""

import marshal
import shutil
import subprocess
import sys
import sysconfig
from contextlib import contextmanager
from pathlib import Path

from coverage import Coverage

from tests.line_coverage import recorder

ROOT = Path(__file__).parents[2]
OUTPUT = ROOT / "build" / "coverage"
SERVICES = ("kv", "lock", "queue", "stream", "blob", "cache")
CORE = (
    *(f"cluster/{name}" for name in ("raft", "ring", "membership", "blobs", "wire", "local")),
    *(f"node/{name}" for name in ("replication", "storage", "transport", "placement", "services", "backup")),
    *(f"node/engines/{name}" for name in SERVICES),
    *(f"client/{name}" for name in ("core", *SERVICES)),
)
PROCESS_TESTS = (
    *("adding", "backup", "blob_commands", "client_contract", "commands", "damage", "data_loss", "incomplete_backup"),
    *("keys", "launcher", "locks", "native_cache", "node_removal", "queues", "replicas_and_zones", "stream_commands"),
)
TESTS = (
    *(f"tests/{package}" for package in CORE),
    "tests/node/protocols/redis",
    *(f"tests/extensions/{name}/protocols" for name in ("memcached", "sqs", "kafka", "s3")),
    *(f"tests/process/test_{name}.py" for name in PROCESS_TESTS),
    *sorted(str(path.relative_to(ROOT)) for path in ROOT.glob("tests/node/test_*.py")),
    "tests/client/contract",
)


def create_empty_record():
    positions, total = {}, 0
    for package in CORE:
        for path in (ROOT / "tenfold" / package).rglob("*.py"):  # Modules are imported through this link.
            size = len(path.read_bytes().splitlines()) + 1  # Lines count from 1.
            positions[str(path)] = total, size
            total += size
    (OUTPUT / recorder.POSITIONS).write_bytes(marshal.dumps(positions))
    (OUTPUT / recorder.EXECUTED).write_bytes(bytes(total))


@contextmanager
def recording():
    """Start the recorder in every new process of this environment, whatever variables a test gives it."""
    packages = Path(sysconfig.get_path("purelib"))
    shutil.copy(recorder.__file__, packages / "_line_recorder.py")
    starter = packages / "_line_recorder_start.py"  # Python can read a .pth file twice, but imports this once.
    starter.write_text(f"import _line_recorder\n_line_recorder.start({str(OUTPUT)!r})\n")
    hook = packages / "line_recorder.pth"
    hook.write_text(f"import {starter.stem}\n")
    try:
        yield
    finally:
        hook.unlink()


def report():
    executed = (OUTPUT / recorder.EXECUTED).read_bytes()
    lines = {
        str(Path(path).resolve()): [line for line in range(size) if executed[first + line]]
        for path, (first, size) in recorder.read_positions(OUTPUT).items()
    }
    coverage = Coverage(data_file=None, config_file=False)
    coverage.get_data().add_lines(lines)
    with (OUTPUT / "missing.txt").open("w") as file:
        for package in CORE:
            percent = coverage.report(include=f"{package}/*", show_missing=True, skip_covered=True, file=file)
            print(f"{package:24}{percent:5.1f}%")
    print(f"{'total':24}{coverage.html_report(directory=str(OUTPUT / 'html')):5.1f}%")
    print("coverage: see build/coverage/html/index.html, or build/coverage/missing.txt")


def main():
    create_empty_record()
    with recording():
        selection = ("-m", "not extended and not alone", *TESTS)
        exit_code = subprocess.call([sys.executable, "-m", "pytest", "-n", "4", *selection, *sys.argv[1:]])
    report()
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
