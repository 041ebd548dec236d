"""gRPC ignores unknown settings, so an upgrade of grpcio could silently undo one of ours."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from grpc._cython import cygrpc

from tenfold.cluster.wire import channel
from tenfold.cluster.wire.core_settings import SETTINGS
from tenfold.node.transport import server

pytestmark = pytest.mark.long


def test_grpc_knows_every_experiment():
    experiments = SETTINGS["GRPC_EXPERIMENTS"] + ",-no_such_experiment"
    environment = os.environ | SETTINGS | {"GRPC_EXPERIMENTS": experiments, "GRPC_VERBOSITY": "ERROR"}
    command = [sys.executable, "-c", "import grpc; grpc.server(None)"]
    log = subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stderr
    assert set(re.findall(r"Unknown experiment: -?(\w+)", log)) == {"no_such_experiment"}


def test_the_library_contains_the_name_of_every_variable_and_argument():
    """gRPC reports no unknown ones, but it cannot read a name that it lacks."""
    sources = "".join(Path(module.__file__).read_text() for module in (channel, server))
    arguments = re.findall(r'\("(grpc\.[\w.]+)",', sources)
    assert {name for name, _ in channel.options(server.DEFAULT) + server.options(server.DEFAULT)} <= set(arguments)
    library = Path(cygrpc.__file__).read_bytes()
    assert [name for name in {*SETTINGS, *arguments} if name.encode() + b"\0" not in library] == []
