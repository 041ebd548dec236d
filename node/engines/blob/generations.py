"""Generations and their preconditions, as Google Cloud Storage defines them.

A *generation* identifies one write of a key, whichever client has made it. Unlike an ETag, it changes even if the same
data is written again. The *metageneration* starts at 1, and counts the changes of that write's description. It
jumps with the first change after a restore, because the lost changes have used the next numbers.
"""

from tenfold.node.engines.blob.references import s3_error
from tenfold.node.engines.database.database import Execute
from tenfold.node.engines.database.id_time import counter_floor
from tenfold.proto.gen.blob_pb2 import BlobConditions, BlobObject

FIRST_GENERATION = 1 << 52
"""Above those of an earlier release's objects, and low enough for a JavaScript number."""


def generation_of(stored: BlobObject | None) -> int:
    """Return a version's generation, or 0 for None. That of an earlier release's object follows from its time."""
    if stored is None:
        return 0
    return stored.generation or stored.made_ms * 1000 - stored.age


def metageneration_of(stored: BlobObject | None) -> int:
    return 0 if stored is None else stored.updates + 1


def advance_metageneration(sql: Execute, stored: BlobObject) -> None:
    """Give a version the metageneration of its next change. One that was written since the last restore has no jump."""
    floor = counter_floor(sql)
    is_restored = generation_of(stored) < FIRST_GENERATION + floor
    stored.updates = max(stored.updates, floor if is_restored else 0) + 1


def check_conditions(conditions: BlobConditions, stored: BlobObject | None) -> None:
    """Raise PreconditionFailed or NotModified unless the conditions hold for an object, which is None if missing."""
    required = {field.name: value for field, value in conditions.ListFields()}
    if stored is None and required not in ({}, {"generation_match": 0}):
        raise s3_error("PreconditionFailed", "the object does not exist")
    actual = {"generation": generation_of(stored), "metageneration": metageneration_of(stored)}
    for name, value in actual.items():
        if required.get(f"{name}_match", value) != value:
            raise s3_error("PreconditionFailed", f"the object has another {name}")
    for name, value in actual.items():
        if required.get(f"{name}_not_match") == value:
            raise s3_error("NotModified", f"the object still has that {name}")
