"""Starts Neo4j Community from the jars that its maker publishes on Maven Central."""

import socket
import subprocess
from contextlib import contextmanager

import neo4j

from tests.languages.programs import java

SETTINGS = """
dbms.usage_report.enabled=false
client.allow_telemetry=false
server.bolt.telemetry.enabled=false
dbms.security.auth_enabled=false
server.default_listen_address=127.0.0.1
server.http.enabled=false
server.https.enabled=false
server.bolt.enabled=true
server.bolt.listen_address=127.0.0.1:{port}
server.memory.pagecache.size=32m
db.tx_log.preallocate=false
"""


@contextmanager
def running_neo4j(directory):
    """Yield a driver of a new server that keeps its files in `directory`."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    (directory / "neo4j.conf").write_text(SETTINGS.format(port=port))
    arguments = f"--home-dir={directory}", f"--config-dir={directory}", "--console-mode"
    command = java("neo4j", "org.neo4j.server.CommunityEntryPoint", *arguments, project="server", options=["-Xmx768m"])
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as server:
        try:
            output = ""
            while "Started." not in output:
                line = server.stdout.readline()
                assert line, f"Neo4j did not start:\n{output}"
                output += line
            with neo4j.GraphDatabase.driver(f"bolt://127.0.0.1:{port}", telemetry_disabled=True) as driver:
                yield driver
        finally:
            server.kill()
