"""Starts a real mongod on loopback."""

import socket
import subprocess
from contextlib import contextmanager

from pymongo import MongoClient

CLIENT_OPTIONS = {"datetime_conversion": "DATETIME_MS", "serverSelectionTimeoutMS": 120_000}


@contextmanager
def running_mongod(folder, *extra_options):
    """Yield the port of a replica set of one, because a standalone server has no transactions or change streams."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    options = ["--dbpath", folder, "--port", str(port), "--nounixsocket", "--wiredTigerCacheSizeGB", "0.25"]
    options += ["--replSet", "test", "--logpath", folder / "log", *extra_options]
    with subprocess.Popen(["mongod", *options]) as mongod:
        try:
            with MongoClient("127.0.0.1", port, directConnection=True, **CLIENT_OPTIONS) as client:
                members = [{"_id": 0, "host": f"127.0.0.1:{port}"}]
                client.admin.command("replSetInitiate", {"_id": "test", "members": members})
            yield port
        finally:
            mongod.kill()
