"""An extension's engine can bring a state machine, through its module `shard_service`."""

import sys
from types import SimpleNamespace

import pytest

from tenfold.cluster import extensions
from tenfold.cluster.limits import DEFAULT
from tenfold.node.services.registry import discover_services


def add_engine(monkeypatch, name):
    module = SimpleNamespace(Service=lambda limits: SimpleNamespace(name=name))
    monkeypatch.setitem(sys.modules, "toy_engine", module)
    monkeypatch.setattr(
        extensions, "modules", lambda part, file: {name: "toy_engine"} if file == "shard_service" else {}
    )


def test_the_service_of_an_extension_takes_its_alphabetical_place(monkeypatch):
    own = list(discover_services(DEFAULT))
    add_engine(monkeypatch, "limiter")
    assert list(discover_services(DEFAULT)) == sorted([*own, "limiter"])


def test_it_cannot_replace_a_service_of_the_core(monkeypatch):
    add_engine(monkeypatch, "txn")
    with pytest.raises(ValueError, match=r"tenfold\.node\.services\.txn and toy_engine both define 'txn'"):
        discover_services(DEFAULT)
