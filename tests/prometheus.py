"""Reads Prometheus's text format, and checks it with Prometheus's own linter."""

import shutil
import subprocess

import pytest


def read_samples(text):
    """Return the value of each sample as text, by its name and labels."""
    return dict(line.rsplit(" ", 1) for line in text.splitlines() if not line.startswith("#"))


def promtool_problems(text):
    """Return the complaints of `promtool check metrics`, or "" if it accepts the text."""
    if shutil.which("promtool") is None:
        pytest.skip("this test needs `promtool` on the PATH")
    result = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True, check=False)
    return f"exit code {result.returncode}: {result.stdout}{result.stderr}" if result.returncode else ""
