"""An agent applies each version of a configuration in ZooKeeper, and a command publishes the second version.

The naive agent sets its watch only after it has applied what it read, so it misses a change in between.
"""

import os
import sys
import threading
import time

from kazoo.client import KazooClient

zk = KazooClient(os.environ["ZOOKEEPER_HOSTS"])


def setup() -> None:
    zk.start()
    zk.create("/config", b"v1")
    zk.create("/applied", b"")
    zk.stop()


def work() -> None:
    changed = threading.Event()

    def wake(_: object) -> None:
        changed.set()

    zk.start()
    zk.add_listener(wake)  # A broken connection may have lost the watch.
    while True:
        changed.clear()
        if "--naive" in sys.argv:
            zk.retry(zk.set, "/applied", zk.retry(zk.get, "/config")[0])
            zk.retry(zk.exists, "/config", watch=wake)
        else:
            zk.retry(zk.set, "/applied", zk.retry(zk.get, "/config", watch=wake)[0])
        changed.wait()


def run() -> None:
    zk.start()
    while not zk.retry(zk.get, "/applied")[0]:
        time.sleep(0.1)
    time.sleep(0.5)
    zk.retry(zk.set, "/config", b"v2")
    zk.stop()


def check() -> None:
    zk.start()
    deadline = time.monotonic() + 5
    while (applied := zk.get("/applied")[0]) != b"v2" and time.monotonic() < deadline:
        time.sleep(0.1)
    zk.stop()
    assert applied == b"v2", f"the agent still has {applied!r}"


if __name__ == "__main__":
    {"setup": setup, "run": run, "work": work, "check": check}[sys.argv[1]]()
