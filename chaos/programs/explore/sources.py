"""Take the fingerprint of an experiment and its source files, to tell whether it has changed."""

from __future__ import annotations

import hashlib
import importlib.metadata
import os
import re
import shutil
import sys
from dataclasses import replace
from pathlib import Path

from tenfold.chaos.programs.explore.candidate import DIGEST_DIGITS, digest
from tenfold.chaos.programs.explore.journal import Fingerprint
from tenfold.chaos.programs.runtime.commands import search_path
from tenfold.chaos.programs.runtime.experiment import Experiment
from tenfold.chaos.programs.runtime.source_files import SOURCE_SUFFIXES, named_files, walk

DATA_SUFFIXES = re.compile(r"\.(?:cfg|csv|gradle|ini|jsonl?|lock|mod|properties|sum|toml|txt|xml|ya?ml)")
ENTRIES_MAX = 20_000
"""A larger tree is probably a home directory, and reading it would delay every search."""
BYTES_MAX = 256 << 20


def fingerprint(experiment: Experiment) -> Fingerprint | None:
    """Return hashes of the experiment, its files and the installed Python packages, or None if they are too large."""
    described = repr(replace(experiment, seed=0, directory=Path()))
    code = {path.name: _hash_file(path) for path in named_files(experiment)}
    data: dict[str, str] = {}
    size = 0
    for count, path in enumerate(walk(experiment.directory)):
        is_code = SOURCE_SUFFIXES.fullmatch(path.suffix) or (not path.suffix and os.access(path, os.X_OK))
        is_data = DATA_SUFFIXES.fullmatch(path.suffix)
        file_size = os.path.getsize(path) if (is_code or is_data) and os.path.isfile(path) else 0
        size += file_size
        if count > ENTRIES_MAX or size > BYTES_MAX:
            return None
        if file_size:
            (code if is_code else data)[ascii(os.path.relpath(path, experiment.directory))] = _hash_file(path)
    return Fingerprint(digest((importlib.metadata.version("tenfold"), described, _installed_packages(), code)), data)


def _hash_file(path: Path) -> str:
    try:
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()[:DIGEST_DIGITS]
    except OSError:
        return ""


def _installed_packages() -> list[str]:
    """Return the names and versions of the packages beside the Python that the commands would run."""
    python = shutil.which("python", path=search_path()) or sys.executable
    return sorted(path.name for path in Path(python).parents[1].glob("lib/python*/site-packages/*.dist-info"))
