"""Moves a newly built local cluster into its directory, so that an error or a kill at any step loses nothing.

The cluster is built in a *staging* folder, which is deleted after a failure. One rename turns that into a *pending*
folder, whose entries then move into the directory one by one. cluster.json moves last. As long as it is in the pending
folder, `Layout` refuses the directory, so no node starts from a mixture of two clusters.

An interrupted recovery is completed, because the old nodes may have moved already. An interrupted restore is undone,
because the next one may name another backup or another size. The caller holds the directory's lock throughout.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.local.durable_files import make_directory, replace_file
from tenfold.cluster.local.layout import BEFORE_RECOVERY, MASTER_KEY_FILES, MASTER_KEYS, STAGING, Layout
from tenfold.cluster.local.master_keys import MasterKeys
from tenfold.node.storage.disk import fsync_directory

INCOMING = "incoming"
"""The file in a pending folder that lists, one per line, the entries that move into the directory."""
OUTGOING = "outgoing"
"""The same for the node folders that a recovery moves aside."""


@contextmanager
def staging_area(layout: Layout) -> Iterator[Layout]:
    """Provide an empty private folder inside the cluster's locked directory, and delete it afterwards."""
    staging = Layout(layout.root / STAGING)
    shutil.rmtree(staging.root, ignore_errors=True)  # A killed command may have left it.
    staging.root.mkdir(0o700)
    try:
        yield staging
    finally:
        shutil.rmtree(staging.root, ignore_errors=True)


def install_restored(layout: Layout, staging: Layout) -> None:
    """Move everything in `staging` into a directory that has no cluster. After an error, it has none again."""
    names = [path.name for path in sorted(staging.root.iterdir()) if path != staging.cluster_path]
    try:
        _make_pending(staging, layout.pending_restore, names)
        _move_in(layout.pending_restore, layout)
    except OSError:
        with suppress(OSError):  # The next restore tries again.
            undo_restore(layout)
        raise


def undo_restore(layout: Layout) -> None:
    """Delete what an interrupted restore has put into the directory, if anything. None of its nodes has ever run."""
    pending = layout.pending_restore
    if pending.exists():
        for name in _read_names(pending.root / INCOMING):
            if not os.path.lexists(pending.root / name) and os.path.lexists(layout.root / name):
                (layout.root / name).rename(pending.root / name)
        fsync_directory(layout.root)
        pending.cluster_path.unlink()
        fsync_directory(pending.root)
    shutil.rmtree(pending.root, ignore_errors=True)


def replace_cluster(layout: Layout, staging: Layout) -> Path:
    """Move the stopped cluster aside and the one in `staging` into its place, and return where the old one is.

    The master keys and the CA stay. So do the folders of earlier recoveries, which may hold the only copy of data.
    """
    old, new = layout.read(), staging.read()
    _write_names(staging.root / OUTGOING, sorted({entry.node for entry in [*old.nodes, *old.removed, *new.nodes]}))
    previous = prepare_previous_directory(layout.root)
    _make_pending(staging, layout.pending_recovery, new.names)
    complete_recovery(layout)
    return previous


def complete_recovery(layout: Layout) -> None:
    """Take whichever steps of `replace_cluster` remain, if any. Raises Unavailable, with advice, if one fails."""
    pending = layout.pending_recovery
    if not pending.exists():
        shutil.rmtree(pending.root, ignore_errors=True)
        return
    try:
        if layout.exists():  # This is the old cluster.json, which leaves after the old nodes.
            previous = latest_previous_directory(layout.root) or prepare_previous_directory(layout.root)
            for name in [*_read_names(pending.root / OUTGOING), layout.cluster_path.name]:
                move_aside(layout.root / name, previous)
        _move_in(pending, layout)
    except OSError as error:
        raise TenfoldError(
            Code.UNAVAILABLE,
            f"the recovery stopped while it moved folders: {error}; no data was deleted, so remove the cause and "
            "repeat the command",
        ) from None


def _make_pending(staging: Layout, pending: Layout, incoming: list[str]) -> None:
    _write_names(staging.root / INCOMING, incoming)
    staging.root.rename(pending.root)
    fsync_directory(pending.root.parent)


def _move_in(pending: Layout, layout: Layout) -> None:
    """Move the entries that are still pending into the directory, and delete the pending folder."""
    for name in _read_names(pending.root / INCOMING):
        if os.path.lexists(pending.root / name):
            (pending.root / name).rename(layout.root / name)
    fsync_directory(layout.root)  # After a power cut, cluster.json must not be there without the nodes.
    pending.cluster_path.rename(layout.cluster_path)
    fsync_directory(layout.root)
    fsync_directory(pending.root)
    shutil.rmtree(pending.root, ignore_errors=True)


def _write_names(path: Path, names: list[str]) -> None:
    replace_file(path, "\n".join(names).encode())


def _read_names(path: Path) -> list[str]:
    return path.read_text().splitlines()


# -- the folders of the cluster that a recovery replaces, here or on a host of `tenfold serve` -------------------------


def latest_previous_directory(root: Path) -> Path | None:
    """Return the folder with the highest number in `before-recovery`, or None if there is none."""
    numbered = [path for path in root.glob(f"{BEFORE_RECOVERY}/*") if path.name.isdecimal()]
    return max(numbered, key=lambda path: int(path.name), default=None)


def prepare_previous_directory(root: Path) -> Path:
    """Create the next folder in `before-recovery`, with a copy of the master keys, which the new cluster may rotate."""
    latest = latest_previous_directory(root)
    directory = root / BEFORE_RECOVERY / str(int(latest.name) + 1 if latest else 1)
    if latest is not None and latest.is_dir() and not any(latest.iterdir()):
        directory = latest  # An interrupted attempt has left it.
    make_directory(directory, 0o700)
    master_keys = MasterKeys(root / MASTER_KEYS)
    master_keys.adopt(master_keys.read_strays())  # Only the old nodes' links lead to them.
    for name in MASTER_KEY_FILES:
        if (root / name).exists():
            replace_file(directory / name, (root / name).read_bytes())
    return directory


def require_movable(directory: Path) -> None:
    """Raise InvalidArgument if a node's folder is a mount point, which cannot be renamed."""
    if os.path.ismount(directory):
        raise invalid(
            "dir",
            f"{directory} is a mount point, which a recovery cannot move aside; mount that disk elsewhere, and put a "
            "symbolic link to it in this place",
        )


def move_aside(path: Path, previous: Path) -> None:
    """Durably move an entry, if it exists, into the folder `previous`. A link moves even if its target is gone."""
    destination = previous / path.name
    if path.is_symlink():
        target = path.parent / path.readlink()  # A relative link would lead nowhere from its new place.
        if not (destination.is_symlink() and destination.readlink() == target):
            destination.symlink_to(target)
        fsync_directory(previous)
        path.unlink()
    elif path.exists():
        path.rename(destination)
        fsync_directory(previous)
    fsync_directory(path.parent)
