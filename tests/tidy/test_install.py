"""The set-up keeps the user's settings of pip, and installs nothing whose hash is wrong."""

import hashlib
import os
import re
import runpy
import shutil
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path
from types import SimpleNamespace

import pytest
from packaging.specifiers import SpecifierSet

from tests.tidy import tree

SCRIPT = tree.ROOT / ".ci/install.py"
FAKE_PYTHON = """#!/bin/sh
case $1 in
  -c) exec {real} -S -c "import sys; sys.version_info = tuple(map(int, '{version}'.split('.'))); $2" ;;
  --version) echo Python {version} ;;
  *) echo {name} installs ;;
esac
"""
install = SimpleNamespace(**runpy.run_path(str(SCRIPT)))

BACKEND = """
import shutil

def build_editable(directory, config_settings=None, metadata_directory=None):
    return shutil.copy("wheels/project-1-py3-none-any.whl", directory).rpartition("/")[2]

build_wheel = build_editable
"""


@pytest.mark.parametrize(
    ("configuration", "options"),
    [
        ("", []),
        (":env:.cert='/b'\nglobal.cert='/a'\ninstall.cert='/c'\ndownload.cert='/d'", ["--cert=/b"]),
        ("global.trusted-host='\\na.test\\nb.test'", ["--trusted-host=a.test", "--trusted-host=b.test"]),
        ("global.no-index='True'\nglobal.user='false'\nglobal.timeout='60'", ["--no-index"]),
        ("global.unknown-to-uv='x'", ["--unknown-to-uv=x"]),
    ],
)
def test_the_settings_of_pip_become_options_of_uv(configuration, options):
    assert install.uv_options(configuration) == options


def test_a_password_stays_off_the_command_line():
    with pytest.raises(install.UvUnusable, match="setting proxy may contain a password"):
        install.uv_options("global.proxy='http://me:secret@proxy.test'")


def test_every_package_of_the_demo_is_pinned_with_hashes(monkeypatch):
    monkeypatch.chdir(tree.ROOT)
    requirements = install.demo_requirements()
    text = install.pinned_requirements(requirements)
    assert text.count(" \\\n    --hash=") > text.count("==") >= len(requirements) and "\npsycopg[binary]==" in text


def run_setup(folder, version_by_command):
    """Run `make setup` with only these Pythons on the PATH. Each one prints its name instead of installing."""
    for program in ("touch", "uname"):
        (folder / program).symlink_to(shutil.which(program))
    for name, version in version_by_command.items():
        (folder / name).write_text(FAKE_PYTHON.format(name=name, version=version, real=sys.executable))
        (folder / name).chmod(0o755)
    command = [shutil.which("make"), f"VENV={folder}", "setup"]
    return subprocess.run(command, cwd=tree.ROOT, env={"PATH": str(folder)}, capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize(
    ("version_by_command", "chosen"),
    [
        ({"python3": "3.11", "python3.14": "3.14"}, "python3"),
        ({"python3": "3.15", "python3.11": "3.11", "python3.14": "3.14"}, "python3.14"),
        ({"python3": "3.10", "python3.12": "3.12"}, "python3.12"),
    ],
)
def test_setup_chooses_a_supported_python(tmp_path, version_by_command, chosen):
    result = run_setup(tmp_path, version_by_command)
    assert result.returncode == 0 and f"{chosen} installs\n" in result.stdout, result


def test_setup_refuses_an_unsupported_python_before_it_installs_anything(tmp_path):
    result = run_setup(tmp_path, {"python3": "3.15"})
    assert result.returncode != 0 and "installs" not in result.stdout
    assert "needs Python 3.11 to 3.14, but python3 is Python 3.15." in result.stderr


def test_the_package_and_ci_agree_with_the_makefile_on_the_versions_of_python():
    supported = re.search(r"^SUPPORTED_PYTHONS := (.*)", tree.read("Makefile"), re.MULTILINE)[1].split()
    required = SpecifierSet(tomllib.loads(tree.read("pyproject.toml"))["project"]["requires-python"])
    assert supported == list(required.filter(f"3.{minor}" for minor in range(30, 0, -1)))
    assert tree.read(".python-version").strip() == supported[0]
    assert f"image: python:{supported[0]}-" in tree.read(".github/workflows/ci.yml")


def write_wheel(folder, name, files):
    """Write a wheel with the executable `files`, and return its entry for requirements.txt."""
    path = folder / f"{name}-1-py3-none-any.whl"
    metadata = {
        "METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n",
        "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        "RECORD": "",
    }
    with zipfile.ZipFile(path, "w") as wheel:
        for member, text in (files | {f"{name}-1.dist-info/{key}": text for key, text in metadata.items()}).items():
            entry = zipfile.ZipInfo(member)
            entry.external_attr = 0o100755 << 16
            wheel.writestr(entry, text)
    return f"{name}==1 \\\n    --hash=sha256:{hashlib.sha256(path.read_bytes()).hexdigest()}\n"


@pytest.mark.extended
@pytest.mark.parametrize("is_tampered", [False, True])
@pytest.mark.parametrize(("setting", "installer"), [("", "uv"), ("use-pep517 = yes", "pip")])
def test_packages_come_from_the_folder_that_pip_is_configured_with(tmp_path, setting, installer, is_tampered):
    """The wheel named uv starts the real uv of this environment, and the one named pip is empty."""
    uv = Path(sys.executable).with_name("uv")
    wheels = tmp_path / "wheels"
    wheels.mkdir()
    entries = [
        write_wheel(wheels, "uv", {"uv-1.data/scripts/uv": f'#!/bin/sh\nexec {uv} "$@"\n'}),
        write_wheel(wheels, "pip", {}),
        write_wheel(wheels, "library", {"library.py": ""}),
    ]
    write_wheel(wheels, "project", {})
    if is_tampered:
        write_wheel(wheels, "library", {"library.py": "harm = True"})
    (tmp_path / "requirements.txt").write_text("".join(entries))
    (tmp_path / "backend.py").write_text(BACKEND)
    (tmp_path / "pyproject.toml").write_text(
        '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
    )
    (tmp_path / "pip.conf").write_text(f"[global]\nno-index = yes\nfind_links = {wheels}\n[install]\n{setting}\n")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PIP_", "UV_"))}
    environment |= {"PIP_CONFIG_FILE": "pip.conf", "UV_CACHE_DIR": "cache"}
    result = subprocess.run(
        [sys.executable, SCRIPT, "venv"], cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=240
    )
    installers = [path.read_text().strip() for path in tmp_path.glob("venv/lib/*/*/library-1.dist-info/INSTALLER")]
    assert (result.returncode, installers) == ((1, []) if is_tampered else (0, [installer])), result
    assert ("using pip" in result.stdout) == (is_tampered or installer == "pip"), result
