"""The lists of protocols and folders that are written by hand agree with the declarations."""

import re
import tomllib

import yaml

from tenfold.chaos.run_command.presets import PRESETS
from tenfold.cluster.protocols import CATALOGUES, PROTOCOLS
from tests.process.command import REPOSITORY

PORTS = {protocol.port for protocol in PROTOCOLS.values()}


def test_the_image_exposes_every_port():
    (exposed,) = re.findall(r"^EXPOSE (.*)", (REPOSITORY / "deploy/Dockerfile").read_text(), re.MULTILINE)
    assert set(map(int, exposed.split())) == {7400, 7490, *PORTS}


def test_the_context_of_the_image_has_every_folder_of_the_package():
    folders = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["tool"]["hatch"]["build"]["targets"]["wheel"]
    admitted = re.findall(r"^!(.*)", (REPOSITORY / "deploy/Dockerfile.dockerignore").read_text(), re.MULTILINE)
    assert {*folders["sources"], *folders["force-include"]} <= set(admitted)


def test_the_kubernetes_service_has_every_port():
    manifests = yaml.safe_load_all((REPOSITORY / "deploy/kubernetes.yaml").read_text())
    services = {manifest["metadata"]["name"]: manifest for manifest in manifests if manifest["kind"] == "Service"}
    assert {port["port"] for port in services["tenfold"]["spec"]["ports"]} == {7400, *PORTS}


def test_chaos_run_all_loads_every_protocol_but_dynamodb_and_gcs():
    workloads = {"native": "kv", "elasticsearch": "elastic"}
    in_all = PRESETS["all"].defaults["workload"].split(",")
    omitted = {name for name in CATALOGUES if workloads.get(name, name) not in in_all}
    assert omitted == {"dynamodb", "gcs", "aws-fallback"}
