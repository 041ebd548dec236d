"""After an error or a kill at any step, a directory or a backup file is old or new, or can be made so."""

import itertools
import os

import pytest

from tenfold import Code
from tenfold.cluster.local.cluster_file import new_cluster
from tenfold.cluster.local.layout import STAGING, Layout
from tenfold.node.backup.file_format import read_backup, write_backup
from tenfold.node.backup.installation import complete_recovery, install_restored, replace_cluster, undo_restore
from tests.node.backup.interruptions import interrupted
from tests.node.backup.sample import MANIFEST
from tests.refused import refused

each_fault = pytest.mark.parametrize("fault", ["kill", "error"])
OLD, NEW = (new_cluster(3, 3, 1, [], [20_001, 20_002, 20_003], None) for _ in range(2))


@pytest.fixture(autouse=True)
def skip_syncs(monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)


def create(root, cluster):
    for node in cluster.names:
        (root / node).mkdir(parents=True)
        (root / node / "data").write_text(cluster.cluster_id)
    Layout(root).write_cluster(cluster)
    return Layout(root)


def holds(layout, cluster, nodes=("n1", "n2", "n3")):
    owners = {(layout.root / node / "data").read_text() for node in nodes}
    return owners == {layout.read().cluster_id} == {cluster.cluster_id}


@each_fault
def test_a_restore_is_complete_or_can_be_undone(tmp_path, fault):
    for step in itertools.count():
        layout = Layout(tmp_path / str(step))
        staging = create(layout.root / STAGING, NEW)
        (layout.root / "unrelated").touch()
        with interrupted(step, fault) as run:
            install_restored(layout, staging)
        if layout.pending_restore.exists():
            assert fault == "kill"
            with refused(Code.INVALID_ARGUMENT, "repeat `tenfold restore`"):
                layout.create(OLD)
            for undo_step in range(step + 1):
                with interrupted(undo_step, fault):
                    undo_restore(layout)
            undo_restore(layout)
        assert holds(layout, NEW) if layout.exists() else set(os.listdir(layout.root)) - {STAGING} == {"unrelated"}
        if not run.was_interrupted:
            break
    assert step > 10 and layout.exists()


@each_fault
def test_a_recovery_changes_nothing_or_can_be_completed(tmp_path, fault):
    for step in itertools.count():
        layout = create(tmp_path / str(step) / "cluster", OLD)
        for node, target in ("n2", "../n2"), ("n3", "../dead-disk/n3"):
            (layout.root / node).rename(layout.root.parent / node)
            (layout.root / node).symlink_to(target)
        (layout.root / "master-keys").write_text("keys")
        staging = create(layout.root / STAGING, NEW)
        with interrupted(step, fault) as run:
            replace_cluster(layout, staging)
        if staging.exists():
            assert holds(layout, OLD, ["n1", "n2"])
            replace_cluster(layout, staging)
        elif layout.pending_recovery.exists():
            for use in (layout.read, layout.check_vacant, layout.purge):
                with refused(Code.INVALID_ARGUMENT, "`tenfold recover --yes .*` completes it"):
                    use()
            complete_recovery(layout)
        (previous,) = (Layout(path.parent) for path in layout.root.glob("before-recovery/*/cluster.json"))
        assert holds(layout, NEW) and holds(previous, OLD, ["n1", "n2"])
        assert (previous.root / "n3").resolve() == layout.root.parent / "dead-disk/n3"
        assert (previous.root / "master-keys").read_text() == "keys"
        if not run.was_interrupted:
            break
    assert step > 20


@each_fault
def test_a_backup_file_is_the_old_or_the_new_one(sample, tmp_path, fault):
    path = tmp_path / "backup"
    for step in itertools.count():
        old = sample.write(path).read_bytes()
        assert list(tmp_path.iterdir()) == [path]
        with interrupted(step, fault) as run, write_backup(path, MANIFEST):
            pass
        with read_backup(path) as reader:
            assert path.read_bytes() == old or list(reader.sections()) == []
        if not run.was_interrupted:
            break
    assert path.read_bytes() != old


def test_an_incomplete_backup_does_not_replace_one_that_was_finished_meanwhile(sample, tmp_path):
    path = tmp_path / "backup"
    with pytest.raises(FileExistsError), write_backup(path, MANIFEST) as writer:
        writer.may_replace = False
        complete = sample.write(path).read_bytes()
    assert path.read_bytes() == complete and list(tmp_path.iterdir()) == [path]
