"""Each behaviour of a protocol's faults survives an experiment file."""

import pytest

from tenfold.cluster.faults.behaviours import faults_file
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.faults.targets import PROTOCOL_NAMES, behaviours_of
from tenfold.extensions.explorer.runtime.experiment import Fault
from tenfold.extensions.explorer.runtime.experiment_file import Overrides, format_timeline_entry, read_experiment


@pytest.mark.parametrize("protocol", PROTOCOL_NAMES)
def test_every_behaviour_is_explained_and_survives_an_experiment_file(protocol, tmp_path):
    assert all(behaviour.effect and behaviour.source for behaviour in faults_file(protocol).behaviour)
    faults = [
        Fault(row.fault.value, protocol, mode=row.mode, code=row.code, applied=row.applied)
        for row in behaviours_of(protocol)
    ]
    rules = [fault.to_rule(protocol, 1) for fault in faults]
    assert all(rule.clause and rule.remedy for rule in rules)
    path = tmp_path / "experiment.yaml"
    entries = ", ".join(map(format_timeline_entry, faults))
    path.write_text(f"command: x\ntimeline: [{entries}]")
    assert [fault.to_rule(protocol, 1) for fault in read_experiment(path, 1, Overrides()).timeline] == rules


def test_a_code_may_be_a_number(tmp_path):
    assert Rule.from_arguments(Kind.ERROR, "postgres", {"code": 40001}).code == "40001"
    entry = format_timeline_entry(Fault(Kind.ERROR.value, "postgres", code="40001"))
    path = tmp_path / "experiment.yaml"
    path.write_text(f"command: x\ntimeline: [{entry}]".replace("'", "").replace('"', ""))
    assert read_experiment(path, 1, Overrides()).timeline[0].code == "40001"
