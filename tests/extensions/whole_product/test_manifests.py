"""The manifests say what the extensions need, and an extension that no other requires can be deleted."""

import os
import re
import subprocess
import sys
import tomllib
from graphlib import TopologicalSorter
from importlib.metadata import packages_distributions

import grimp
import pytest

from tenfold.cluster import extensions
from tests.tidy import tree
from tests.tidy.required_extensions import extension_of

MANIFESTS = extensions.manifests()
OPTIONAL = sorted(MANIFESTS.keys() - {name for manifest in MANIFESTS.values() for name in manifest.requires})
CORE = ("tenfold.cluster.", "tenfold.node.", "tenfold.client.", "tenfold.chaos.")

USED_WITHOUT_IMPORT = {
    "connected": {"edge", "mongodb"},  # Its workload reaches them through their protocols.
    "graph": {"tzdata"},  # zoneinfo loads it.
}

IMPORT_EVERYTHING = """
import sys
from importlib import import_module

import tenfold

assert tenfold.__file__.startswith(sys.argv[1]), tenfold.__file__
tenfold.compose(["--help"])
for module in sys.stdin.read().split():
    import_module(module)
"""
SCRIPTS = re.compile(r"tenfold\.examples|.*\.__main__$|.*\.bench\.(explore\.programs|suite)\.")
"""Programs that do their work when they are imported."""


@pytest.fixture(scope="module")
def graph():
    return grimp.build_graph("tenfold", include_external_packages=True, cache_dir=None)


def imported_by(graph, prefixes):
    importers = (module for module in graph.modules if f"{module}.".startswith(prefixes))
    return {imported for importer in importers for imported in graph.find_modules_directly_imported_by(importer)}


def test_the_required_extensions_exist_and_form_no_cycle():
    order = TopologicalSorter({name: manifest.requires for name, manifest in MANIFESTS.items()}).static_order()
    assert set(order) == MANIFESTS.keys()


@pytest.mark.long
def test_an_extension_uses_each_that_it_requires(graph):
    """The import contract `requires` checks the other direction."""
    unused = {
        name: set(manifest.requires)
        - set(map(extension_of, imported_by(graph, f"{manifest.package}.")))
        - USED_WITHOUT_IMPORT.get(name, set())
        for name, manifest in MANIFESTS.items()
    }
    assert {name: names for name, names in unused.items() if names} == {}


@pytest.mark.long
def test_a_manifest_lists_the_dependencies_that_the_extension_imports_and_the_core_does_not(graph):
    requirements = tomllib.loads(tree.read("pyproject.toml"))["project"]["dependencies"]
    dependencies = {re.match(r"[\w-]+", requirement)[0] for requirement in requirements}
    distributions = packages_distributions()

    def packages_of(prefixes):
        names = (name for module in imported_by(graph, prefixes) for name in distributions.get(module, ()))
        return {name.lower().replace("_", "-") for name in names}

    not_of_the_core = dependencies - packages_of(CORE)
    expected = {
        name: sorted((packages_of(f"{manifest.package}.") | USED_WITHOUT_IMPORT.get(name, set())) & not_of_the_core)
        for name, manifest in MANIFESTS.items()
    }
    assert {name: sorted(manifest.packages) for name, manifest in MANIFESTS.items()} == expected


@pytest.mark.extended  # CI has the import contract `requires`, and runs the core without any extension.
@pytest.mark.parametrize("name", OPTIONAL)
def test_without_an_extension_that_no_other_requires_the_rest_can_be_imported(graph, tmp_path, name):
    """The package is built of links, so that it shares the checkout's bytecode."""
    package = tmp_path / "tenfold"
    (package / "extensions").mkdir(parents=True)
    for path in (*extensions.ROOT.iterdir(), *(extensions.ROOT / "extensions").iterdir()):
        if (relative := path.relative_to(extensions.ROOT)).as_posix() not in ("extensions", f"extensions/{name}"):
            (package / relative).symlink_to(path)
    modules = [
        module
        for module in sorted(graph.modules)
        if module.startswith("tenfold.") and extension_of(module) != name and not SCRIPTS.match(module)
    ]
    command = [sys.executable, "-c", IMPORT_EVERYTHING, str(package)]
    environment = os.environ | {"PYTHONPATH": str(tmp_path)}
    process = subprocess.run(
        command, input="\n".join(modules), cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=600
    )
    assert process.returncode == 0, process.stderr
