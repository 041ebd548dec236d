"""Save the data of a running one-node cluster once, and restore it many times. See docs/internals/backup.md."""

import secrets
import shutil
from dataclasses import dataclass
from pathlib import Path

from tenfold.cluster.local.admin import AdminClient
from tenfold.cluster.local.reset import RESET_TIMEOUT_S, reset_cluster
from tenfold.proto.gen.reset_pb2 import DiscardSnapshotRequest, TakeSnapshotRequest


class SnapshotRefused(Exception):
    """A snapshot cannot be taken or restored faithfully. The message says why. Reset, and repeat the setup."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Names data that the node holds in memory. `folder` is saved with it, and `folder_copy` is where."""

    id: str
    folder: Path | None = None
    folder_copy: Path | None = None


async def take_snapshot(admin: AdminClient, folder: Path | None, cluster_directory: Path) -> Snapshot:
    request = TakeSnapshotRequest(snapshot=secrets.token_hex(8))
    reply = await admin.call(
        "TakeSnapshot", request, RESET_TIMEOUT_S, service="Reset", attempt_timeout_s=RESET_TIMEOUT_S
    )
    if reply.refusal:
        raise SnapshotRefused(reply.refusal)
    if folder is None:
        return Snapshot(request.snapshot)
    copy = cluster_directory / f"snapshot-{request.snapshot}"
    snapshot = Snapshot(request.snapshot, Path.cwd() / folder, copy)
    try:
        _copy_folder(folder, copy)
    except SnapshotRefused:
        await discard_snapshot(admin, snapshot)
        raise
    return snapshot


async def restore_snapshot(admin: AdminClient, snapshot: Snapshot) -> None:
    if refusal := await reset_cluster(admin, RESET_TIMEOUT_S, snapshot.id):
        raise SnapshotRefused(refusal)
    if snapshot.folder is not None and snapshot.folder_copy is not None:
        _empty_folder(snapshot.folder)
        _copy_folder(snapshot.folder_copy, snapshot.folder)


async def discard_snapshot(admin: AdminClient, snapshot: Snapshot) -> None:
    if snapshot.folder_copy is not None:
        shutil.rmtree(snapshot.folder_copy, ignore_errors=True)
    await admin.call("DiscardSnapshot", DiscardSnapshotRequest(snapshot=snapshot.id), service="Reset")


def _empty_folder(folder: Path) -> None:
    """Keep the folder itself, which may be a process's working directory."""
    try:
        for path in folder.iterdir() if folder.exists() else ():
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink()
    except OSError as error:
        raise SnapshotRefused(f"{folder} cannot be emptied: {error}") from None


def _copy_folder(source: Path, target: Path) -> None:
    try:
        shutil.copytree(source, target, symlinks=True, dirs_exist_ok=True)
    except OSError as error:  # for example because of a socket or a named pipe
        raise SnapshotRefused(f"{source} cannot be copied: {error}") from None
