"""Find a project's interpreter, and run its pytest with only Tenfold's in-process part on the import path."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from tenfold.chaos.programs import in_process
from tenfold.chaos.programs.in_process.pytest_plugin.messages import LAUNCH_VARIABLE, Launch
from tenfold.chaos.programs.isolation.options import Option
from tenfold.cluster.errors import invalid
from tenfold.cluster.wire.core_settings import without_core_settings

PACKAGE = "tenfold_in_process"
PYTHON_MIN = (3, 9)
PYTEST_MAJOR_MIN = 7
PATH_OPTIONS = ("--tenfold-accepted", "--tenfold-out", "--tenfold-replay", "--tenfold-setup")
INSPECT_TIMEOUT_S = 60.0
INSPECT = """
import json, sys
facts = {"python": list(sys.version_info[:2]), "pytest": None, "has_old_plugin": False}
if sys.version_info >= (3, 8):
    from importlib import metadata, util
    import os
    facts["pytest"] = next((d.version for d in metadata.distributions(name="pytest")), None)
    spec = util.find_spec("tenfold")
    if spec and spec.origin:
        facts["has_old_plugin"] = not os.path.isdir(os.path.dirname(spec.origin) + "/chaos/programs/in_process")
print(json.dumps(facts))
"""
"""Runs in the project's interpreter, which may be of any version. An old release's plugin has the same options."""


def run_pytest(python: Path | None, options: Sequence[Option], arguments: Sequence[str]) -> int:
    """Return pytest's exit code. `options` lack the prefix `--tenfold-`. Raises InvalidArgument."""
    interpreter = find_python(python)
    environment = without_core_settings(os.environ)
    blocked = ["-p", "no:tenfold"] if _check_python(interpreter, environment) else []
    arguments = attach_values(arguments)
    own_options = [Option("python", str(python)), *options] if python else options
    own_words = [word for option in own_options for word in option.as_words()]
    command = ["tenfold", "pytest", *own_words, "--", *arguments]
    launch = Launch(sys.executable, environment.get("PYTHONPATH", ""), command)
    with tempfile.TemporaryDirectory(prefix="tenfold-plugin-") as folder:
        Path(folder, PACKAGE).symlink_to(Path(in_process.__file__).parent)
        environment[LAUNCH_VARIABLE] = json.dumps(launch)
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, (launch.python_path, folder)))
        # The setup and the tests find the project's own commands, as in an active environment.
        environment["PATH"] = os.pathsep.join((str(interpreter.parent), environment.get("PATH", os.defpath)))
        words = [
            str(interpreter),
            "-m",
            "pytest",
            "-p",
            f"{PACKAGE}.pytest_plugin.plugin",
            *blocked,
            "--tenfold-explore",
        ]
        words += [f"--tenfold-{name}" if value is None else f"--tenfold-{name}={value}" for name, value in options]
        return _wait_for(subprocess.Popen([*words, *arguments], env=environment))


def attach_values(arguments: Sequence[str]) -> list[str]:
    """Write each option that may name a path as one word with its value.

    pytest looks for its configuration before it knows a plugin's options. It would take a value that is an existing
    path for a folder of tests, and so miss the project's own configuration.
    """
    words: list[str] = []
    for word in arguments:
        if words and words[-1] in PATH_OPTIONS:
            words[-1] += f"={word}"
        else:
            words.append(word)
    return words


def find_python(python: Path | None) -> Path:
    """Return an absolute path, whose links are not resolved, because that would leave a virtual environment."""
    if python is not None:
        found = shutil.which(python / "bin/python" if python.is_dir() else python)
        if found is None:
            raise invalid("python", f"{python} is neither an interpreter nor a virtual environment")
        return Path(found).absolute()
    for folder in filter(None, (os.environ.get("VIRTUAL_ENV"), ".venv", os.environ.get("CONDA_PREFIX"))):
        if Path(folder, "bin/python").exists():
            return Path(folder, "bin/python").absolute()
    raise invalid("python", "no virtual environment is active and there is no ./.venv; name your project's interpreter")


def _check_python(interpreter: Path, environment: Mapping[str, str]) -> bool:
    """Raise InvalidArgument unless the plugin can run there. Return whether an older Tenfold is installed there."""
    try:
        process = subprocess.run(
            [interpreter, "-c", INSPECT], env=environment, capture_output=True, check=True, timeout=INSPECT_TIMEOUT_S
        )
        facts = json.loads(process.stdout.splitlines()[-1])
    except (OSError, subprocess.SubprocessError, ValueError, IndexError):
        raise invalid("python", f"{interpreter} does not run as a Python interpreter") from None
    if tuple(facts["python"]) < PYTHON_MIN:
        versions = (".".join(map(str, version)) for version in (facts["python"], PYTHON_MIN))
        raise invalid("python", "{} is Python {}, and {} or later is needed".format(interpreter, *versions))
    if facts["pytest"] is None or int(facts["pytest"].partition(".")[0]) < PYTEST_MAJOR_MIN:
        present = f"pytest {facts['pytest']}" if facts["pytest"] else "no pytest"
        raise invalid("python", f"{interpreter} has {present}; install pytest {PYTEST_MAJOR_MIN} or later there")
    return bool(facts["has_old_plugin"])


def _wait_for(process: subprocess.Popen[bytes]) -> int:
    """Pass on the signals that ask this process to end. Ctrl-C reaches pytest from the terminal too."""

    def pass_on(number: int, _frame: object) -> None:
        if number != signal.SIGINT or not _is_in_foreground():
            process.send_signal(number)

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, pass_on)
    exit_code = process.wait()
    return exit_code if exit_code >= 0 else 128 - exit_code


def _is_in_foreground() -> bool:
    try:
        return os.tcgetpgrp(sys.stderr.fileno()) == os.getpgrp()
    except OSError:
        return False
