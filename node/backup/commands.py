"""The commands `tenfold backup`, `tenfold restore` and `tenfold recover`.

This module parses the options and prints the results. The work is done in the other modules of this package. A
*survey* is the report of which copies of each shard are left on the surviving nodes.

Modules that are slow to import are imported inside the functions that need them, so that every command starts fast.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from datetime import UTC, datetime
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Annotated, NoReturn

import typer

from tenfold.client.cli.cluster.options import parse_zones
from tenfold.client.cli.command import DEFAULT_DIRECTORY, Dir, command, definite_failures
from tenfold.client.cli.lookup import require_local
from tenfold.client.cli.output import Exit, Output, fail, note
from tenfold.client.cli.progress import Progress
from tenfold.client.cli.values import JsonObject
from tenfold.cluster.formats.counts import format_count
from tenfold.cluster.remote.target import target_in_environment
from tenfold.cluster.security.host_directory import HostDirectory

if TYPE_CHECKING:
    from tenfold.cluster.handle import ClusterHandle
    from tenfold.cluster.local.local_cluster import LocalCluster
    from tenfold.node.backup.file_format import ReportProgress
    from tenfold.node.backup.restore import RestoreSummary


app = typer.Typer()


@contextmanager
def _progress(title: str) -> Iterator[ReportProgress]:
    """Show the progress of the operation named `title`, and yield the function that updates it.

    If the disk fails or is full within the block, the command ends with an error message instead of a traceback.
    """
    from tenfold.cluster.ports import StorageFailed

    try:
        with Progress(title) as progress:
            yield progress.update
    except (StorageFailed, OSError) as error:
        fail(Exit.FAILED, f"the {title} failed: {error}")


@command(app, interrupted="interrupted; no backup is written")
async def backup(
    cluster: ClusterHandle,
    output: Output,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The file to write. An earlier backup is replaced.")],
    allow_loss: Annotated[
        bool,
        typer.Option(
            "--allow-loss",
            help="Write the backup even if some objects cannot be read, and name them. Such a backup never replaces "
            "a file.",
        ),
    ] = False,
) -> None:
    """Back up the whole cluster while it runs.

    The file has the data of every service as of one instant. It also holds the cluster's secret and master keys, so
    only its owner can read it. If a shard or an object cannot be read, the command names it and writes nothing.
    """
    from tenfold.client.cli.cluster.status_view import format_size
    from tenfold.node.backup.create import create_backup
    from tenfold.node.backup.object_view import lost_objects_text, objects_document

    with _progress("backup") as report:
        summary = await create_backup(cluster, file, report, allow_loss=allow_loss)
    if summary.lost_objects:
        note(f"warning: the backup is incomplete. {lost_objects_text(summary.lost_objects)}")
    parts = [format_count(summary.shards, "shard")]
    if summary.chunk_files:
        parts.append(format_count(summary.chunk_files, "file of large objects", "files of large objects"))
    if summary.has_postgres:
        parts.append("Postgres")
    document = {
        "file": str(file.resolve()),
        "bytes": summary.size_bytes,
        "shards": summary.shards,
        "chunk_files": summary.chunk_files,
        "postgres": summary.has_postgres,
        "lost_objects": objects_document(summary.lost_objects),
    }
    size = format_size(summary.size_bytes)
    output.report(document, f"Wrote {file} ({size}) from the cluster {cluster.location}: {', '.join(parts)}.")


@command(app, interrupted="interrupted; stopping the restore")
async def restore(
    output: Output,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A file from `tenfold backup`.")],
    directory: Annotated[
        Path, typer.Option("--dir", help="Create the cluster in this directory, which must not contain one.")
    ] = DEFAULT_DIRECTORY,
    nodes: Annotated[
        int | None, typer.Option(help="Create this many nodes. Default: as many as the original had.")
    ] = None,
    replicas: Annotated[
        int | None,
        typer.Option(
            help="Keep this many replicas of each shard. Default: the original's number, at most one per node, and "
            "at least 3 if nodes are added."
        ),
    ] = None,
    zones: Annotated[
        str | None,
        typer.Option(help="Assign these comma-separated zones to the nodes in turn. Default: the original's zones."),
    ] = None,
    check: Annotated[
        bool,
        typer.Option(
            "--check", help="Only verify the file, and create no cluster. Exit with 1 if it is damaged or incomplete."
        ),
    ] = False,
) -> None:
    """Create a new cluster from a backup, and start it.

    The whole file is verified before anything is written. The new cluster has the original's secret, and its addresses
    if they are free. An incomplete backup is restored too, and the command names the objects that cannot be read.
    """
    from tenfold.cluster.local.layout import Layout
    from tenfold.node.backup.restore import NewSize, check_backup, restore_backup

    size = NewSize(nodes, replicas, None if zones is None else parse_zones(zones))
    with definite_failures():  # No error in this block is reported as an unknown outcome.
        with _progress("check" if check else "restore") as report:
            summary = await (check_backup if check else restore_backup)(file, Layout(directory), size, report)
        _warn_about_objects(summary)  # The start may fail, or be interrupted.
        if check:
            _print_check(output, file, summary)
            return
        document = await _start_new_cluster(directory)
    nodes_are = format_count(len(document["nodes"]), "node is", "nodes are")
    without = f", without {format_count(len(summary.lost_objects), 'object')}" if summary.lost_objects else ""
    output.report(
        document | _restore_document(summary),
        f"Restored the backup of {_taken_at(summary)}{without}. {nodes_are} up in {document['dir']}.",
    )


def _taken_at(summary: RestoreSummary) -> str:
    return datetime.fromtimestamp(summary.manifest.created_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")


def _restore_document(summary: RestoreSummary) -> JsonObject:
    from tenfold.node.backup.object_view import degraded_document, objects_document

    return {
        "backup_created_ms": summary.manifest.created_ms,
        "lost_objects": objects_document(summary.lost_objects),
        "degraded_objects": degraded_document(summary.weak_codings),
    }


def _warn_about_objects(summary: RestoreSummary) -> None:
    from tenfold.node.backup.object_view import lost_objects_text, weak_coding_text

    if summary.lost_objects:
        note(f"warning: the backup is incomplete. {lost_objects_text(summary.lost_objects)}")
    for weak in summary.weak_codings:
        note(f"warning: {weak_coding_text(weak)}")


def _print_check(output: Output, file: Path, summary: RestoreSummary) -> None:
    """Print the result of `restore --check`, and fail the command if the backup is incomplete."""
    is_complete = not summary.lost_objects
    output.report(
        {"file": str(file.resolve()), "complete": is_complete, **_restore_document(summary)},
        f"The backup of {_taken_at(summary)} is {'complete' if is_complete else 'incomplete'}.",
    )
    if not is_complete:
        sys.stdout.flush()  # The result must appear before the error message on stderr.
        fail(Exit.FAILED, f"{file} lacks objects; everything else can be restored, but keep your earlier backups")


async def _start_new_cluster(directory: Path) -> JsonObject:
    """Start a restored cluster, wait until every shard has a leader, and return its description for `--json`."""
    from tenfold.client.cli.cluster.node_control import warn_about_start
    from tenfold.cluster.local.local_cluster import LocalCluster

    cluster = LocalCluster.at(directory)
    try:
        note("starting the nodes")
        await cluster.up()
        warn_about_start(cluster)
        settings = cluster.settings
        return {
            "dir": str(cluster.layout.root),
            "cluster_id": settings.cluster_id,
            "replication_factor": settings.replication_factor,
            "nodes": cluster.addresses,
        }
    finally:
        await cluster.close()


@command(app, interrupted="interrupted; stopping the recovery")
async def recover(
    output: Output,
    yes: Annotated[
        bool,
        typer.Option("--yes", help="Accept the possible loss, declare silent hosts dead, and rebuild the cluster."),
    ] = False,
    directory: Dir = DEFAULT_DIRECTORY,
) -> None:
    """Rebuild a cluster that has lost a majority of its nodes for good.

    Without --yes, this only shows what survives and what may be lost. With it, the nodes of a local cluster are stopped
    and replaced by as many new ones, which have the newest surviving copy of each shard. If copies differ, those that
    agree outweigh the others, and both the preview and the result name them. Versions and fencing tokens continue far
    above the old ones. If the command is interrupted, repeat it.

    In the directory of a stopped `tenfold serve`, that host becomes a new cluster, which empty hosts can join. The
    command first asks the other hosts, and refuses if a majority answers.
    """
    from tenfold.cluster.local.local_cluster import LocalCluster

    if directory is DEFAULT_DIRECTORY and target_in_environment():
        require_local(directory, "tenfold recover")
    host = HostDirectory(directory)
    with definite_failures():
        if host.pending_path.exists() or host.exists():
            await _recover_host(host, output, is_confirmed=yes)
            return
        cluster = LocalCluster(dir=directory, die_with_parent=False)
        try:
            if not cluster.layout.pending_recovery.exists():
                cluster.layout.read()  # This explains a directory without a cluster.
            await _recover_local(cluster, output, is_confirmed=yes)
        finally:
            await cluster.close()


@contextmanager
def _recovery_progress() -> Iterator[ReportProgress]:
    """Show the progress of a recovery. The nodes' code logs the damage that it meets, which must not mix with JSON."""
    with redirect_stdout(sys.stderr), _progress("recovery") as report:
        yield report


def _end_with_preview(output: Output, document: JsonObject, text: str, *, may_confirm: bool = True) -> NoReturn:
    output.report({"recovered": False, **document}, text)
    sys.stdout.flush()  # The survey must appear before the error message on stderr.
    advice = "; repeat the command with --yes to accept the possible loss" if may_confirm else ""
    fail(Exit.FAILED, f"nothing was changed{advice}")


async def _recover_local(cluster: LocalCluster, output: Output, *, is_confirmed: bool) -> None:
    from tenfold.node.backup.recover import preview_recovery, recover_cluster
    from tenfold.node.backup.survey_view import survey_document, survey_text

    if not is_confirmed:
        with _recovery_progress():
            preview = await preview_recovery(cluster)
        text = survey_text(preview)
        if preview.lost_objects is None:
            text += "\nStop the nodes with `tenfold down` to see which objects are lost, and to compare all copies."
        _end_with_preview(output, survey_document(preview), text)
    with _recovery_progress() as report:
        survey, previous_directory = await recover_cluster(cluster, report)
    try:
        document = await _start_new_cluster(cluster.layout.root)
    except BaseException:  # Once a node has started, no later command can report the losses.
        note(survey_text(survey))
        note(f"the cluster is recovered, and `tenfold up` starts it; the old node folders are in {previous_directory}")
        raise
    nodes_are = format_count(len(document["nodes"]), "node is", "nodes are")
    lines = [
        survey_text(survey),
        f"Recovered. {nodes_are} up in {document['dir']}, as a new cluster.",
        "Restart programs that use Tenfold's own client.",
        f"The old node folders are in {previous_directory}. Keep them until you have checked your data.",
    ]
    document |= {"recovered": True, "previous_dir": str(previous_directory), **survey_document(survey)}
    output.report(document, "\n".join(lines))


async def _recover_host(host: HostDirectory, output: Output, *, is_confirmed: bool) -> None:
    from tenfold.node.backup.host_recovery import recover_host
    from tenfold.node.backup.host_survey import read_node_config
    from tenfold.node.backup.survey_view import host_survey_document, host_survey_text, survey_text

    with _recovery_progress() as report:
        survey, previous_directory = await recover_host(host, report, is_confirmed=is_confirmed)
    if previous_directory is None:
        text = host_survey_text(survey)
        _end_with_preview(output, host_survey_document(survey), text, may_confirm=not survey.successor)
    config = read_node_config(host.node_directory)
    document = {
        "recovered": True,
        "dir": str(host.root),
        "cluster_id": config.cluster_id,
        "replication_factor": config.replication_factor,
        "nodes": {config.node: config.address},
        "previous_dir": str(previous_directory),
    }
    lines = [
        host_survey_text(survey) if survey.answering else survey_text(survey.own),
        f"Recovered. {config.node} is the only member of a new cluster, and the old hosts are declared dead. Next:",
        "1. Start this host with its usual `tenfold serve` command.",
        f"2. Get the new token with `tenfold token --dir {quote(str(host.root))}`.",
        f"3. Start empty hosts with that token and `--join {config.address}`.",
        "4. Restart the clients with that token, or with the new output of `tenfold env`.",
        f"The old node folder is in {previous_directory}. Keep it until you have checked your data.",
    ]
    output.report(document | host_survey_document(survey), "\n".join(lines))
