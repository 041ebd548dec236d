"""Find the source files of an experiment, to tell whether it has changed and which services it probably uses."""

from __future__ import annotations

import hashlib
import importlib.metadata
import os
import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from tenfold.chaos.programs.explore.candidate import DIGEST_DIGITS, digest
from tenfold.chaos.programs.explore.journal import FILE_NAME, Fingerprint
from tenfold.chaos.programs.runtime.commands import search_path
from tenfold.chaos.programs.runtime.experiment import Experiment
from tenfold.cluster.protocols import PROTOCOLS

SOURCE_SUFFIXES = re.compile(r"\.(?:c|cc|class|cs|ex|go|h|jar|java|[cm]?[jt]sx?|kt|lua|php|py|rb|rs|scala|sh|sql)")
DATA_SUFFIXES = re.compile(r"\.(?:cfg|csv|gradle|ini|jsonl?|lock|mod|properties|sum|toml|txt|xml|ya?ml)")
GENERATED_DIRECTORIES = ("__pycache__", "node_modules")
ENTRIES_MAX = 20_000
"""A larger tree is probably a home directory, and reading it would delay every search."""
BYTES_MAX = 256 << 20
HINT_BYTES_MAX = 1 << 20
AWS_SDKS = (b"boto3", b"aws-sdk", b"awssdk")
"""They read their variables by themselves, so a program that uses one names none."""


def fingerprint(experiment: Experiment) -> Fingerprint | None:
    """Return hashes of the experiment, its files and the installed Python packages, or None if they are too large."""
    described = repr(replace(experiment, seed=0, directory=Path()))
    code = {path.name: _hash_file(path) for path in _named_files(experiment)}
    data: dict[str, str] = {}
    size = 0
    for count, path in enumerate(_walk(experiment.directory)):
        is_code = SOURCE_SUFFIXES.fullmatch(path.suffix) or (not path.suffix and os.access(path, os.X_OK))
        is_data = DATA_SUFFIXES.fullmatch(path.suffix)
        file_size = os.path.getsize(path) if (is_code or is_data) and os.path.isfile(path) else 0
        size += file_size
        if count > ENTRIES_MAX or size > BYTES_MAX:
            return None
        if file_size:
            (code if is_code else data)[ascii(os.path.relpath(path, experiment.directory))] = _hash_file(path)
    return Fingerprint(digest((importlib.metadata.version("tenfold"), described, _installed_packages(), code)), data)


def mentioned_protocols(experiment: Experiment) -> set[str]:
    """Guess the protocols that a program uses from the variables that the files of its commands name."""
    text = b""
    for path in _named_files(experiment):
        with suppress(OSError), path.open("rb") as file:
            text += file.read(HINT_BYTES_MAX)
    named = {name for name, spec in PROTOCOLS.items() if any(variable.encode() in text for variable in spec.variables)}
    return named | ({"aws"} if any(sdk in text for sdk in AWS_SDKS) else set())


def _hash_file(path: Path) -> str:
    try:
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()[:DIGEST_DIGITS]
    except OSError:
        return ""


def _named_files(experiment: Experiment) -> list[Path]:
    """Return the files that the commands name."""
    commands = (command.split() if isinstance(command, str) else command for command in experiment.commands())
    words = {word.strip("'\"") for command in commands for word in command} | set(experiment.arguments)
    paths = (experiment.directory / word for word in sorted(words))
    return [path for path in paths if os.path.isfile(path) and not path.name.startswith("python")]


def _walk(directory: Path) -> Iterator[Path]:
    """Yield the files below a directory, without virtual environments, results and hidden directories."""
    for parent, directories, files in os.walk(directory):
        if parent != str(directory) and {FILE_NAME, "report.html", "pyvenv.cfg"} & set(files):
            directories.clear()
            continue
        directories[:] = sorted(name for name in directories if name[0] != "." and name not in GENERATED_DIRECTORIES)
        yield from (Path(parent, name) for name in sorted(files))


def _installed_packages() -> list[str]:
    """Return the names and versions of the packages beside the Python that the commands would run."""
    python = shutil.which("python", path=search_path()) or sys.executable
    return sorted(path.name for path in Path(python).parents[1].glob("lib/python*/site-packages/*.dist-info"))
