"""Every command that takes the name of a service takes each of its spellings."""

import pytest

from tenfold import compose
from tenfold.bench.harness.options import parse_names
from tenfold.bench.studies.load.options import WorkloadOptions, parse_load
from tenfold.bench.studies.replication.cases import WRITES_BY_SERVICE
from tenfold.chaos.run_command.arguments import resolve
from tenfold.chaos.run_command.options import parse_workloads
from tenfold.chaos.selftest.sim.commands.settings import Settings
from tenfold.client.cli.output import run_app
from tenfold.cluster import manual
from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.schema import describe_schema

pytestmark = pytest.mark.long

CORE = [("kv", "keys"), ("lock", "locks"), ("queue", "queues"), ("stream", "streams"), ("blob", "blobs")]


@pytest.mark.parametrize(("one", "other"), [*CORE, ("cache", "redis")])
def test_both_spellings_select_the_same(one, other, capsys):
    def help_of(name):
        assert run_app(compose([name]), [name, "locate", "--help"], "tenfold") == 0
        return capsys.readouterr().out

    def simulated(name):
        return Settings(1.0, "", f"{name}, kv", 0, 0, 1).to_options(1)

    def loaded(name):
        return parse_load(name, WorkloadOptions(*[None] * len(WorkloadOptions._fields))).service

    for select in (help_of, parse_workloads, simulated, loaded):
        assert select(one) == select(other)


@pytest.mark.parametrize(("one", "other"), CORE)
def test_presets_benchmarks_and_the_manual_take_both(one, other):
    assert parse_workloads(resolve({"experiment": other}).workload) == (one,)
    assert parse_names("--service", one, WRITES_BY_SERVICE) == [other]
    assert describe_schema(one) == describe_schema(other)
    assert manual.find_page(other).name == other


def test_a_service_that_a_command_lacks_is_refused_as_it_was_typed():
    with pytest.raises(InvalidArgument, match="'redis' is not one of keys, "):
        parse_names("--service", "redis", WRITES_BY_SERVICE)
