"""The blob store's indexes that are tables of their own (see database/batched_migrations.py).

- `current_object`: the age of each key's newest version, unless that is a delete marker. A listing reads it, and so
  skips neither older versions nor deleted keys.
- `null_version`: the age of each null version, whose id does not contain it. The usual age, -1, is not stored.
- `open_upload` and `completed_upload`: the two kinds of multipart uploads, by key and by time of completion.
"""

from tenfold.node.engines.database.batched_migrations import BatchedMigration


def _insert_current(bucket: str, key: str) -> str:
    return f"""INSERT OR REPLACE INTO current_object SELECT bucket, key, age FROM (
        SELECT bucket, key, age, marker FROM object WHERE bucket={bucket} AND key={key} ORDER BY age LIMIT 1
    ) WHERE NOT marker"""


CURRENT_OBJECTS = BatchedMigration(
    name="blob.current_object",
    script=f"""
    CREATE TABLE current_object(bucket TEXT, key BLOB, age INTEGER, PRIMARY KEY(bucket, key)) WITHOUT ROWID;
    CREATE TRIGGER current_object_insert AFTER INSERT ON object BEGIN
        DELETE FROM current_object WHERE new.marker AND bucket=new.bucket AND key=new.key;
        INSERT OR REPLACE INTO current_object SELECT new.bucket, new.key, new.age WHERE NOT new.marker;
    END;
    CREATE TRIGGER current_object_delete AFTER DELETE ON object BEGIN
        DELETE FROM current_object WHERE bucket=old.bucket AND key=old.key AND age=old.age;
        {_insert_current("old.bucket", "old.key")};
    END""",
    select_keys="SELECT bucket, key, age FROM object WHERE (bucket, key, age)>(?, ?, ?) ORDER BY bucket, key, age",
    before_first_key=("", b"", 0),
    backfill=f"{_insert_current('?1', '?2')} AND age<=?3",
)
NULL_VERSIONS = BatchedMigration(
    name="blob.null_version",
    script="""
    CREATE TABLE null_version(bucket TEXT, key BLOB, age INTEGER, PRIMARY KEY(bucket, key)) WITHOUT ROWID;
    CREATE TRIGGER null_version_insert AFTER INSERT ON object WHEN new.version='null' AND new.age<>-1 BEGIN
        INSERT OR REPLACE INTO null_version VALUES(new.bucket, new.key, new.age);
    END;
    CREATE TRIGGER null_version_delete AFTER DELETE ON object WHEN old.version='null' AND old.age<>-1 BEGIN
        DELETE FROM null_version WHERE bucket=old.bucket AND key=old.key;
    END""",
    select_keys=CURRENT_OBJECTS.select_keys,
    before_first_key=CURRENT_OBJECTS.before_first_key,
    backfill="""INSERT OR REPLACE INTO null_version SELECT bucket, key, age FROM object
                WHERE bucket=? AND key=? AND age=? AND version='null' AND age<>-1""",
)
UPLOAD_STATES = BatchedMigration(
    name="blob.upload_state",
    script="""
    CREATE TABLE open_upload(bucket TEXT, key BLOB, id TEXT, PRIMARY KEY(bucket, key, id)) WITHOUT ROWID;
    CREATE TABLE completed_upload(made INTEGER, id TEXT, PRIMARY KEY(made, id)) WITHOUT ROWID;
    CREATE TRIGGER upload_state_insert AFTER INSERT ON upload BEGIN
        INSERT INTO open_upload VALUES(new.bucket, new.key, new.id);
    END;
    CREATE TRIGGER upload_state_update AFTER UPDATE ON upload BEGIN
        DELETE FROM open_upload WHERE bucket=old.bucket AND key=old.key AND id=old.id;
        DELETE FROM completed_upload WHERE made=old.made AND id=old.id;
        INSERT INTO open_upload SELECT new.bucket, new.key, new.id WHERE new.done IS NULL;
        INSERT INTO completed_upload SELECT new.made, new.id WHERE new.done IS NOT NULL;
    END;
    CREATE TRIGGER upload_state_delete AFTER DELETE ON upload BEGIN
        DELETE FROM open_upload WHERE bucket=old.bucket AND key=old.key AND id=old.id;
        DELETE FROM completed_upload WHERE made=old.made AND id=old.id;
    END""",
    select_keys="SELECT id FROM upload WHERE id>? ORDER BY id",
    before_first_key=("",),
    backfill="UPDATE upload SET made=made WHERE id=?",  # The trigger does the work.
)
