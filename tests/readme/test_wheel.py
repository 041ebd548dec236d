"""The README works after a plain installation of the wheel.

A checkout would hide two mistakes: a file that the wheel lacks, and the import of a package that only tests install.
"""

import re

import pytest

from tests.process.installation import install_without_extras, run
from tests.tidy import tree
from tests.tidy.blocks import run_blocks, runnable

pytestmark = pytest.mark.alone

SHIPPED_PATHS = (
    *("tenfold/", "proto/", "cluster/", "node/", "client/", "chaos/", "bench/"),
    *("extensions/", "examples/", "docs/", "CHANGELOG.md"),
)
NOT_IN_THE_PACKAGE = ("docs/generate/", "docs/site/")
MAINTAINERS_BENCHMARKS = re.compile(r"bench/internal/|extensions/explorer/bench/|.*/bench/(overload|space)\.py")


@pytest.fixture(scope="module")
def bin_folder(tmp_path_factory):
    return install_without_extras(tmp_path_factory.mktemp("plain"))


def test_the_package_has_every_file_of_the_product_and_no_other(bin_folder):
    (package,) = bin_folder.parent.glob("lib/python*/site-packages/tenfold")
    files = {str(path.relative_to(package)) for path in package.rglob("*") if path.is_file() and path.suffix != ".pyc"}
    assert files == {
        name.removeprefix("tenfold/")
        for name in tree.files()
        if name.startswith(SHIPPED_PATHS) and not name.startswith(NOT_IN_THE_PACKAGE)
        if not MAINTAINERS_BENCHMARKS.match(name)
    }


def test_the_environment_sees_neither_the_checkout_nor_the_packages_of_tests(bin_folder, tmp_path):
    program = """
from importlib.util import find_spec
print(*filter(find_spec, ("grpc", "tests", "pytest", "boto3", "redis", "matplotlib")))
"""
    assert run(["python", "-c", program], tmp_path, bin_folder) == "grpc\n"


def test_a_maintainers_benchmark_says_that_it_needs_a_checkout(bin_folder, tmp_path):
    assert "replication" in run(["tenfold", "bench", "--help"], tmp_path, bin_folder)
    for name in ("overload", "suite"):
        assert "run it from a checkout" in run(["sh", "-c", f"! tenfold bench {name} 2>&1"], tmp_path, bin_folder)


def test_the_whole_readme_runs_in_order(bin_folder, tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    run_blocks(runnable()["README.md"], tmp_path, bin_folder / "python")
    assert "<html" in (tmp_path / "build/bench/replication.html").read_text()
