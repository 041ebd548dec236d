"""The optional peers of `bench paired`."""

import pytest

from tenfold.bench.internal.paired.sides import MotoServer


@pytest.mark.parametrize(("exit_code", "is_installed"), [(0, True), (127, False), (None, False)])
async def test_moto_is_installed_only_if_its_program_runs(tmp_path, monkeypatch, exit_code, is_installed):
    monkeypatch.setenv("PATH", str(tmp_path))
    if exit_code is not None:
        program = tmp_path / "moto_server"
        program.write_text(f"#!/bin/sh\nexit {exit_code}\n")
        program.chmod(0o755)
    assert await MotoServer.is_installed() == is_installed
