"""The modules of the extensions keep their released names."""

import pickle
from importlib import import_module
from importlib.util import find_spec

import pytest

from tenfold.cluster.extensions import manifests
from tenfold.moved import current_name


@pytest.mark.parametrize("manifest", manifests().values(), ids=lambda manifest: manifest.name)
def test_the_old_names_of_an_extension_lead_to_its_modules(manifest):
    for old, new in manifest.old_modules.items():
        assert find_spec(current_name(old)).name == f"{manifest.package}.{new}".removesuffix(".")


@pytest.mark.parametrize("manifest", manifests().values(), ids=lambda manifest: manifest.name)
def test_a_client_is_an_attribute_of_its_old_package_and_its_old_pickles_load(manifest):
    for old in (old for old, new in manifest.old_modules.items() if new == "client"):
        package, _, name = old.rpartition(".")
        client = import_module(f"{manifest.package}.client")
        assert getattr(__import__(package, fromlist=[name]), name) is client
        assert pickle.loads(f"c{old}\n{name.capitalize()}\n.".encode()) is getattr(client, name.capitalize())
