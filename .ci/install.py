"""Install the pinned packages of requirements.txt, and Tenfold as an editable package, into a virtual environment.

    python3 .ci/install.py .venv          # everything
    python3 .ci/install.py .venv --demo   # only what `tenfold demo` needs

pip installs uv, and uv installs the rest, several times as fast as pip would. Both check every hash. uv does not read
pip's configuration, so each of pip's settings is passed to it as the option of the same name. If uv refuses one, or
fails for another reason, pip does the work.

The packages get no bytecode here, because most of their modules are never imported. The Makefile runs this script
before anything is installed, so it uses only the standard library.
"""

import argparse
import ast
import re
import subprocess
import sys
import tempfile
import tomllib
import venv
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path

REQUIREMENTS = Path("requirements.txt")
DEMO_PACKAGES = ("pip", "hatchling", "editables", "boto3", "elasticsearch", "redis")
"""What the demo needs besides Tenfold's dependencies: the build backend, and the ticket shop's clients."""
SOURCE_FOLDERS = ("proto", "cluster", "node", "client", "chaos", "extensions")
EDITABLE = ("--no-deps", "--no-build-isolation", "--editable", ".")

PIP_SECTIONS = ("global", "install", ":env:")
"""The parts of pip's configuration that apply to an installation. A later one overrides an earlier one."""
IRRELEVANT_SETTINGS = frozenset(
    {
        *("break-system-packages", "cache-dir", "config-file", "default-timeout", "disable-pip-version-check"),
        *("no-input", "prefer-binary", "progress-bar", "require-virtualenv", "retries", "root-user-action", "timeout"),
    }
)
"""Settings of pip that do not affect where packages come from, and that uv lacks or would misread."""
TRUE = frozenset({"1", "on", "true", "yes"})
FALSE = frozenset({"0", "off", "false", "no"})

Command = Sequence[str | Path]


class UvUnusable(Exception):
    """pip has to install the packages. The message says why."""


def uv_options(pip_configuration: str) -> list[str]:
    """Return the options of uv for the output of `pip config list`. Raises UvUnusable if it has a login."""
    lines = re.findall(r"^([^.]+)\.([\w-]+)=(.*)$", pip_configuration, re.MULTILINE)
    settings = {
        name: ast.literal_eval(quoted)
        for wanted_section in PIP_SECTIONS
        for section, name, quoted in lines
        if section == wanted_section and name not in IRRELEVANT_SETTINGS
    }
    options = []
    for name, value in settings.items():
        if "@" in value:
            raise UvUnusable(f"pip's setting {name} may contain a password, which a command line would reveal")
        if value.lower() in TRUE:
            options.append(f"--{name}")
        elif value.lower() not in FALSE:
            options += [f"--{name}={word}" for word in value.split()]
    return options


def demo_requirements() -> list[str]:
    return [*tomllib.loads(Path("pyproject.toml").read_text())["project"]["dependencies"], *DEMO_PACKAGES]


def pins() -> dict[str, str]:
    """Return the entries of requirements.txt by package, each from its `==` to its last hash."""
    return dict(re.findall(r"^([\w.-]+)(==(?:.*\\\n)*.*)", REQUIREMENTS.read_text(), re.MULTILINE))


def pinned_requirements(requirements: Sequence[str]) -> str:
    """Return a requirements file in which each of `requirements` keeps its extras, and gets its pin and hashes."""
    pin_by_name = pins()
    packages = re.findall(r"^([\w.-]+)(\[.*?\])?", "\n".join(requirements), re.MULTILINE)
    return "".join(f"{name}{extras}{pin_by_name[name]}\n" for name, extras in packages)


class Installer:
    """Installs into one virtual environment, which it creates if necessary. `scratch` is a temporary directory."""

    def __init__(self, environment: Path, scratch: Path) -> None:
        self._python = environment / "bin/python"
        self._uv = environment / "bin/uv"
        self._scratch = scratch
        if not self._python.exists():
            venv.create(environment, clear=True, symlinks=True)
        self._pip = self._find_pip()

    def _find_pip(self) -> Command:
        """Return the environment's pip, or else the host's. Creating one with ensurepip takes six seconds."""
        own_pip: Command = [self._python, "-m", "pip"]
        if not self._python.with_name("pip").exists():
            if find_spec("pip"):
                return [sys.executable, "-m", "pip", "--python", self._python]
            subprocess.run([self._python, "-m", "ensurepip", "--default-pip"], check=True, stdout=subprocess.DEVNULL)
        return own_pip

    def select(self, *requirements: str) -> Command:
        """Return the options that select `requirements` and their dependencies, at the pinned versions."""
        with tempfile.NamedTemporaryFile("w", suffix=".txt", dir=self._scratch, delete=False) as file:
            file.write(pinned_requirements(requirements))
        return ["--constraint", REQUIREMENTS, "--requirement", file.name]

    def install_with_uv(self, selection: Command) -> None:
        """Install the selected packages and Tenfold. Raises UvUnusable if that fails."""
        try:
            options = uv_options(subprocess.check_output([*self._pip, "config", "list"], text=True))
            self._pip_install("--require-hashes", *self.select("uv"))
            # Like pip, look in every index. The hashes keep that safe.
            install = [self._uv, "pip", "install", "--quiet", "--index-strategy=unsafe-best-match", *options]
            subprocess.run([*install, "--python", self._python, "--require-hashes", *selection], check=True)
            # uv would otherwise keep a build whose copy of old_names.py is outdated.
            subprocess.run([*install, "--python", self._python, "--reinstall", *EDITABLE], check=True)
        except (subprocess.CalledProcessError, OSError) as error:
            raise UvUnusable("uv could not install the packages") from error

    def install_with_pip(self, selection: Command) -> None:
        """Install the selected packages and Tenfold. The pinned pip comes first, as it is faster than older ones."""
        self._pip_install("--require-hashes", *self.select("pip"))
        self._pip = self._find_pip()
        self._pip_install("--require-hashes", *selection)
        self._pip_install(*EDITABLE)

    def _pip_install(self, *options: str | Path) -> None:
        quietly = ["--disable-pip-version-check", "--no-input", "--quiet"]
        subprocess.run([*self._pip, "install", *quietly, "--no-compile", *options], check=True)


def install(installer: Installer, is_demo: bool) -> None:
    everything: Command = ["--no-deps", "--requirement", REQUIREMENTS]  # The file is complete.
    selection = installer.select(*demo_requirements()) if is_demo else everything
    try:
        installer.install_with_uv(selection)
    except UvUnusable as reason:
        print(f"setup: {reason}; using pip, which takes a minute longer", flush=True)
        installer.install_with_pip(selection)


def main() -> None:
    parser = argparse.ArgumentParser(description="Install the pinned packages and Tenfold.")
    parser.add_argument("environment", type=Path, help="the directory of the virtual environment")
    parser.add_argument("--demo", action="store_true", help="install only what the demo needs")
    arguments = parser.parse_args()
    # Tenfold's own modules are nearly all imported, and a core is idle while the packages arrive.
    compile_sources = [sys.executable, "-m", "compileall", "-qq", *SOURCE_FOLDERS]
    with subprocess.Popen(compile_sources), tempfile.TemporaryDirectory() as scratch:
        try:
            install(Installer(arguments.environment.absolute(), Path(scratch)), arguments.demo)
        except subprocess.CalledProcessError:
            sys.exit("setup: the installation failed; see the error above")


if __name__ == "__main__":
    main()
