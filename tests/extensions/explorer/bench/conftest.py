"""Tells the benchmarks that the host is quiet, as for the core's benchmarks."""

from tests.bench import conftest as core

quiet_host = core.quiet_host
