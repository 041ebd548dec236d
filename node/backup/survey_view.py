"""Presents a *survey*, the report of what survives and what a recovery loses, as text and for `--json`."""

from __future__ import annotations

from tenfold.client.cli.output import render_table
from tenfold.client.cli.values import JsonObject
from tenfold.cluster.blobs.redundancy import ObjectName
from tenfold.node.backup.host_survey import HostSurvey
from tenfold.node.backup.object_view import lost_objects_text, objects_document
from tenfold.node.backup.recover import Survey
from tenfold.node.backup.survivors import ShardSurvey

SURVEY_COLUMNS = ("shard", "surviving copies", "recovered from", "last log index", "what may be lost")
LOSSES = {
    "nothing": "nothing",
    "recent": "the writes that had not reached the surviving copies",
    "unknown": "unknown while the damaged node runs; stop it to find out",
    "everything": "all of its data",
}
"""The text for each value of a shard's `loss` in the JSON output."""


def survey_document(survey: Survey) -> JsonObject:
    """Return a survey for `--json`. `lost_objects` is null while a surviving node runs."""
    return {
        "shards": [_shard_document(shard) for shard in survey.data_shards],
        "postgres": survey.postgres_nodes,
        "lost_objects": None if survey.lost_objects is None else objects_document(survey.lost_objects),
    }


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


def survey_text(survey: Survey) -> str:
    """Return a table of the data shards, followed by what is left of the data outside them."""
    rows = [
        [
            shard["shard"],
            " ".join(shard["copies"]) or "none",
            shard["source"] or "-",
            "-" if shard["last_index"] is None else shard["last_index"],
            LOSSES[shard["loss"]],
        ]
        for shard in survey_document(survey)["shards"]
    ]
    lines = [render_table(SURVEY_COLUMNS, rows)]
    if survey.postgres_nodes:
        nodes = ", ".join(survey.postgres_nodes)
        lines.append(f"Postgres survives on {nodes}. Commits that had reached only the lost nodes are lost.")
    else:
        lines.append("There is no Postgres data to recover, so SQL starts empty.")
    lines.append("Caches that are only in memory start empty, and write-back caches lose what was not written back.")
    lines.append(_lost_objects_text(survey.lost_objects))
    return "\n".join(lines)


def _lost_objects_text(lost: list[ObjectName] | None) -> str:
    if lost is None:
        return "A large object is lost if all its copies, or too many of its fragments, were on the lost nodes."
    if not lost:
        return "Every object that the surviving shards list is readable."
    return lost_objects_text(lost)


def host_survey_document(survey: HostSurvey) -> JsonObject:
    """Return the survey of one host for `--json`."""
    return survey_document(survey.own) | {"answering": sorted(survey.answering), "silent": sorted(survey.silent)}


def host_survey_text(survey: HostSurvey) -> str:
    """Return what one host holds, and what a recovery means for the others."""
    lines = [survey_text(survey.own)]
    if survey.successor:
        return "\n".join([*lines, f"--yes is refused, because the recovered cluster runs at {survey.successor}."])
    if survey.own.lost_objects is None:
        lines.append("Stop this host's `tenfold serve` to see which objects are lost, and before you use --yes.")
    if survey.silent:
        hosts = ", ".join(f"{node} at {address}" for node, address in sorted(survey.silent.items()))
        lines.append(f"No answer from {hosts}. --yes declares the silent hosts dead: they can never rejoin.")
    if survey.answering:
        hosts = ", ".join(sorted(survey.answering))
        lines.append(f"Still running: {hosts}. Their data is not used, and they stop when the new cluster starts.")
    if further := survey.shards_further_on_peers():
        lines.append(f"They have data that this host lacks, in these shards: {', '.join(map(str, further))}.")
    return "\n".join(lines)
