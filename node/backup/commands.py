"""The commands `tenfold backup`, `tenfold restore` and `tenfold recover`.

This module parses the options and prints the results. The work is done in create.py, restore.py and recover.py. A
*survey* is the report of which copies of each shard are left on the surviving nodes.

Modules that are slow to import are imported inside the functions that need them, so that every command starts fast.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tenfold.client.cli.cluster.options import parse_zones
from tenfold.client.cli.command import DEFAULT_DIRECTORY, command, definite_failures
from tenfold.client.cli.output import Exit, Output, fail, note, render_table
from tenfold.client.cli.progress import Progress
from tenfold.client.cli.values import JsonObject
from tenfold.cluster.formats.counts import format_count

if TYPE_CHECKING:
    from tenfold.cluster.handle import ClusterHandle
    from tenfold.cluster.local.local_cluster import LocalCluster
    from tenfold.node.backup.file_format import ReportProgress
    from tenfold.node.backup.recover import Survey
    from tenfold.node.backup.survivors import ShardSurvey

SURVEY_COLUMNS = ("shard", "surviving copies", "recovered from", "last log index", "what may be lost")
LOSSES = {
    "nothing": "nothing",
    "recent": "the writes that had not reached the surviving copies",
    "unknown": "unknown while the damaged node runs; `tenfold down` stops it",
    "everything": "all of its data",
}
"""The text for each value of a shard's `loss` in the JSON output."""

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
    except StorageFailed as error:
        fail(Exit.FAILED, f"the {title} failed: {error}")


@command(app, interrupted="interrupted; no backup is written")
async def backup(
    cluster: ClusterHandle,
    output: Output,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The file to write. An earlier backup is replaced.")],
) -> None:
    """Back up the whole cluster while it runs.

    The file has the data of every service as of one instant. Postgres is copied just afterwards. The file also holds
    the cluster's secret and master keys, so only its owner can read it.
    """
    from tenfold.client.cli.cluster.status_view import format_size
    from tenfold.node.backup.create import create_backup

    with _progress("backup") as report:
        summary = await create_backup(cluster, file, report)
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
    }
    size = format_size(summary.size_bytes)
    output.result(document, f"Wrote {file} ({size}) from the cluster {cluster.location}: {', '.join(parts)}.")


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
) -> None:
    """Create a new cluster from a backup, and start it.

    The whole file is verified before anything is written. The new cluster has the original's secret, and its addresses
    if they are free.
    """
    from tenfold.cluster.local.layout import Layout
    from tenfold.node.backup.restore import NewSize, restore_backup

    size = NewSize(nodes, replicas, None if zones is None else parse_zones(zones))
    with definite_failures():  # No error in this block is reported as an unknown outcome.
        with _progress("restore") as report:
            manifest = await restore_backup(file, Layout(directory), size, report)
        document = await _start_new_cluster(directory)
    taken_at = datetime.fromtimestamp(manifest.created_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    nodes_are = format_count(len(document["nodes"]), "node is", "nodes are")
    output.result(
        document | {"backup_created_ms": manifest.created_ms},
        f"Restored the backup of {taken_at}. {nodes_are} up in {document['dir']}.",
    )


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
    cluster: LocalCluster,
    output: Output,
    yes: Annotated[bool, typer.Option("--yes", help="Accept the possible loss and rebuild the cluster.")] = False,
) -> None:
    """Rebuild a cluster that has lost a majority of its nodes for good.

    Without --yes, this only shows what the surviving nodes hold and what may be lost. With it, all nodes are stopped
    and replaced by a new cluster of the same size, which has the newest surviving copy of each shard. Versions and
    fencing tokens continue far above the old ones.
    """
    from tenfold.node.backup.recover import recover_cluster, survey_cluster

    with _progress("recovery") as report:
        preview = await survey_cluster(cluster)
        preview.require_recoverable()
        if not yes:
            output.result({"recovered": False, **_survey_document(preview)}, _survey_text(preview))
            sys.stdout.flush()  # The survey must appear before the error message on stderr.
            fail(Exit.FAILED, "nothing was changed; run `tenfold recover --yes` to accept the possible loss")
        # The recovery surveys the nodes again after stopping them, because running ones may still change.
        survey, previous_directory = await recover_cluster(cluster, report)
    document = await _start_new_cluster(cluster.layout.root)
    nodes_are = format_count(len(document["nodes"]), "node is", "nodes are")
    lines = [
        _survey_text(survey),
        f"Recovered. {nodes_are} up in {document['dir']}, as a new cluster.",
        "Restart programs that use Tenfold's own client.",
        f"The old node folders are in {previous_directory}. Delete them when you have checked your data.",
    ]
    document |= {"recovered": True, "previous_dir": str(previous_directory), **_survey_document(survey)}
    output.result(document, "\n".join(lines))


def _survey_document(survey: Survey) -> JsonObject:
    """Return a survey for `--json`: what is left of each data shard, and the nodes that have Postgres data."""
    return {"shards": [_shard_document(shard) for shard in survey.data_shards], "postgres": survey.postgres_nodes}


def _shard_document(shard: ShardSurvey) -> JsonObject:
    """Describe what is left of a shard. `source` is the node with the newest copy, and `loss` is a key of LOSSES."""
    newest = shard.newest
    if newest is None:
        return {"shard": shard.shard, "copies": [], "source": None, "last_index": None, "loss": "everything"}
    is_unread = not newest.intact and not newest.last_index  # It is quarantined on a running node.
    loss = "nothing" if shard.has_majority else "recent"
    return {
        "shard": shard.shard,
        "copies": [replica.node for replica in shard.replicas],
        "source": newest.node,
        "last_index": None if is_unread else newest.last_index,
        "loss": "unknown" if is_unread else loss,
    }


def _survey_text(survey: Survey) -> str:
    """Return a table of the data shards, followed by what is left of the data outside them."""
    rows = [
        [
            shard["shard"],
            " ".join(shard["copies"]) or "none",
            shard["source"] or "-",
            "-" if shard["last_index"] is None else shard["last_index"],
            LOSSES[shard["loss"]],
        ]
        for shard in _survey_document(survey)["shards"]
    ]
    lines = [render_table(SURVEY_COLUMNS, rows)]
    if survey.postgres_nodes:
        nodes = ", ".join(survey.postgres_nodes)
        lines.append(f"Postgres survives on {nodes}. Commits that had reached only the lost nodes are lost.")
    else:
        lines.append("No surviving node has Postgres data, so SQL starts empty.")
    lines.append("A large object is lost if all its copies, or too many of its fragments, were on the lost nodes.")
    return "\n".join(lines)
