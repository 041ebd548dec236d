"""The recorded seeds belong to the planted bugs of the core and of the extensions."""

from tenfold.chaos.selftest.bugs.catalogue import CATALOGUE
from tenfold.chaos.selftest.sim.bug_seeds import read_records


def test_every_record_names_a_bug():
    assert read_records().keys() <= CATALOGUE.keys()
