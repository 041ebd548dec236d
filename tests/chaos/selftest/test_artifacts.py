"""The results of a run contain no secret of its cluster, which can still be started."""

import json
import re
from pathlib import Path

import pytest

from tenfold.chaos.selftest import experiment
from tenfold.cluster.local.layout import MASTER_KEYS
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.local.master_keys import MasterKeys
from tenfold.cluster.protocols import ProtocolSettings

PASSWORD = "0123456789abcdef"


async def test_the_password_and_the_keys_are_removed_even_after_a_crash(tmp_path, monkeypatch):
    out = tmp_path / "out"
    cluster = LocalCluster(dir=out / "cluster")
    await cluster.create()
    settings = cluster.settings
    settings.protocols = ProtocolSettings(secret=PASSWORD)
    cluster.layout.write(settings)
    ring = MasterKeys(cluster.layout.root / MASTER_KEYS).ring

    async def crash(*_):
        raise KeyError

    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr(LocalCluster, "up", crash)
    with pytest.raises(KeyError):
        await experiment.run(experiment.Options(nodes=3, small_limits=False), out, print)
    contents = "".join(path.read_text() for path in out.rglob("*") if path.is_file())
    assert not any(secret in contents for secret in (PASSWORD, *(key.hex() for key in ring.values())))
    assert cluster.settings.names == settings.names and json.loads((out / "cluster/n1/node.json").read_text())["peers"]
    (saved,) = re.findall(r"cp (\S+) cluster/", contents)
    assert MasterKeys(Path(saved)).ring == ring
