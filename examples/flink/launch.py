"""Run one of Flink's programs with high availability through ZOOKEEPER_HOSTS. Run all in the same directory.

python launch.py jobmanager REST_PORT | taskmanager | submit JOB.py
"""

import os
import sys
from pathlib import Path

import pyflink


def build_options(state: Path) -> list[str]:
    settings = {
        "high-availability.type": "zookeeper",
        "high-availability.zookeeper.quorum": os.environ["ZOOKEEPER_HOSTS"],
        "high-availability.cluster-id": "sales",
        "zookeeper.sasl.disable": "true",  # Otherwise each connection logs an error about a missing login.
        # A standby takes over once the session of the leader has expired.
        "high-availability.zookeeper.client.session-timeout": "15s",
        # By default, the leader resigns and the job restarts whenever the connection to one node breaks.
        "high-availability.zookeeper.client.tolerate-suspended-connections": "true",
        # ZooKeeper stores only pointers to these files.
        "high-availability.storageDir": f"file://{state}/recovery",
        "execution.checkpointing.dir": f"file://{state}/checkpoints",
        "io.tmp.dirs": str(state),
        "rest.bind-address": "localhost",
    }
    return [word for name, value in settings.items() for word in ("-D", f"{name}={value}")]


def main() -> None:
    state = Path("state").absolute()
    options = build_options(state)
    match sys.argv[1:]:
        case ["jobmanager", port]:
            program, arguments = "jobmanager.sh", ["start-foreground", *options, "-D", f"rest.port={port}"]
        case ["taskmanager"]:
            program, arguments = "taskmanager.sh", ["start-foreground", *options]
        case ["submit", job]:
            program, arguments = "flink", ["run", *options, "--detached", "-pyclientexec", sys.executable, "-py", job]
        case _:
            sys.exit(__doc__)
    state.mkdir(exist_ok=True)
    flink_directory = Path(pyflink.__file__).parent
    os.environ.update(FLINK_HOME=str(flink_directory), FLINK_LOG_DIR=str(state), FLINK_PID_DIR=str(state))
    os.execv(flink_directory / "bin" / program, [program, *arguments])


if __name__ == "__main__":
    main()
