"""No import inside a function takes two import locks in the opposite order of the node's import thread.

As in Linux's lockdep, each import is run alone, and the orders are compared. No race has to happen.
"""

import ast
import json
import re
import subprocess
import sys

import pytest

from tenfold.cluster import extensions
from tenfold.cluster.extensions import Part
from tenfold.node.protocols.endpoints.registry import client_modules

OUTSIDE_NODES = (
    *("node/backup/", "node/serve/commands", "node/fork_server", "cluster/local/", "cluster/remote/"),
    *("client/cli/", "client/node_roles", "client/ui/", "client/testing/"),
)
LOADED_BY_THE_THREAD = (
    *((Part.PROTOCOL, module) for module in ("endpoint", "service", "dump")),
    *((Part.ENGINE, module) for module in ("dump", "snapshot")),
)
"""The modules whose names a node computes. The source gives those that it loads by a literal name."""
START = "import tenfold.node.fork_server as server; server._import_node()"
LOAD_CLIENT = f"import {', '.join(client_modules())}"

RECORD_ORDERS = """
import importlib._bootstrap, json, os, sys

class Recorder:
    def find_spec(name, *_):
        pairs.extend((held, name) for held in list(importlib._bootstrap._module_locks) if held != name)

exec(sys.argv[1])
sys.meta_path.insert(0, Recorder)
for statement in sys.argv[2:]:
    if os.fork() == 0:
        pairs = []
        exec(statement)
        print(json.dumps(pairs), flush=True)
        os._exit(0)
    assert os.wait()[1] == 0, statement
"""


def lock_orders(setup, statements):
    """Map each pair of a held and a newly locked module to a statement that locks them so, when run after `setup`."""
    command = [sys.executable, "-P", "-c", RECORD_ORDERS, setup, *statements]
    lines = subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=600).stdout.splitlines()
    return {
        tuple(pair): statement for statement, line in zip(statements, lines, strict=True) for pair in json.loads(line)
    }


def inversions(first, second):
    return {(statement, second[pair[::-1]], min(pair)) for pair, statement in first.items() if pair[::-1] in second}


def sources():
    """Yield the name and the text of each file that a node can import."""
    folders = [extensions.ROOT / package for package in ("node", "client", "cluster")]
    for part in ("engine", "protocols", "client"):
        folders += extensions.extension_paths(part)
    for path in (path for folder in folders for path in folder.rglob("*.py")):
        yield str(path.relative_to(extensions.ROOT)), path.read_text()


def loaded_by_the_thread():
    modules = {name for part, module in LOADED_BY_THE_THREAD for name in extensions.modules(part, module).values()}
    modules |= {name for _, source in sources() for name in re.findall(r'load_module\("([\w.]+)"\)', source)}
    modules |= set(map(extensions.module_name, extensions.folders(Part.PROTOCOL)["typed_grpc"].glob("[a-z]*.py")))
    return sorted({*modules, "tenfold.node.protocols.metrics.server"})


def imports_in_functions():
    """Yield each import that may run outside the import thread, with the code that has run before it."""
    for name, source in sources():
        if name.startswith(OUTSIDE_NODES) or ("    from " not in source and "    import " not in source):
            continue
        for function in ast.walk(ast.parse(source)):
            # A node does not use the two services of the client that speak other protocols.
            if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef) or function.name in ("cache", "edge"):
                continue
            for statement in ast.walk(function):
                if isinstance(statement, ast.Import | ast.ImportFrom):
                    earlier_code = "".join(source.splitlines()[function.lineno : statement.lineno])
                    if "load_module" not in earlier_code:
                        yield ast.unparse(statement), setup_before(name, earlier_code)


def setup_before(file_name, earlier_code):
    if file_name == "cluster/security/certificates.py":  # A node with TLS issues its certificate before it starts.
        return f"{START}; from cryptography import x509"
    if file_name.startswith("extensions/edge/client/"):
        return f"{START}; import tenfold.extensions.edge.protocols.edge.endpoint"
    is_after_client = re.match(r"(extensions/\w+/)?client/", file_name) or "host.client()" in earlier_code
    return f"{START}; {LOAD_CLIENT}" if is_after_client else START


def test_a_package_that_imports_its_module_is_an_inversion(tmp_path):
    for package, source in (("eager", "import eager.module"), ("plain", "")):
        (tmp_path / package).mkdir()
        (tmp_path / package / "__init__.py").write_text(source)
        (tmp_path / package / "module.py").touch()
    setup = f"sys.path.append({str(tmp_path)!r})"
    packages = lock_orders(setup, ["import eager", "import plain"])
    modules = lock_orders(setup, ["import eager.module", "import plain.module"])
    assert inversions(packages, modules) == {("import eager", "import eager.module", "eager")}


@pytest.mark.long
def test_the_event_loop_and_the_import_thread_cannot_deadlock():
    stores = extensions.modules(Part.ENGINE, "store").values()
    late = {*imports_in_functions(), *((f"import {store}", START) for store in stores)}
    on_thread = lock_orders(START, [LOAD_CLIENT, *(f"import {module}" for module in loaded_by_the_thread())])
    on_loop = {}
    for setup in {setup for _, setup in late}:
        on_loop |= lock_orders(setup, [statement for statement, before in late if before == setup])
    conflicts = sorted(inversions(on_loop, on_thread))
    assert not conflicts, "\n".join(f"{package}: `{late}` against `{other}`" for late, other, package in conflicts)
