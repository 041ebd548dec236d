"""Starts an upload with each of google-cloud-storage and gcsfs, and continues after a line on its input.

This is a program of its own, because under pytest the repository's folder `proto` hides a package that gcsfs imports.
"""

import os
import random

import gcsfs
import pytest
from google.cloud import storage

UNIT = 256 * 1024
DATA = random.Random(1).randbytes(5 * UNIT) + b"\r"

assert os.environ["GCSFS_NO_TELEMETRY"] == os.environ["NO_GCE_CHECK"] == "true", "gcsfs would probe a metadata server"
files = gcsfs.GCSFileSystem(token="anon", consistency="md5", skip_instance_cache=True)
files.mkdir("media")
files.pipe("media/dir/whole", DATA)
bucket = storage.Client().get_bucket("media")
generation = bucket.get_blob("dir/whole").generation
with (
    bucket.blob("dir/first").open("wb", chunk_size=UNIT, if_generation_match=0) as first,
    files.open("media/dir/second", "wb", block_size=UNIT) as second,
):
    for file in (first, second):
        file.write(DATA[: 2 * UNIT])
    input("ready\n")
    for file in (first, second):
        file.write(DATA[2 * UNIT :])

assert [blob.download_as_bytes() for blob in bucket.list_blobs()] == [DATA] * 3
bucket.blob("dir/whole").upload_from_string("new", if_generation_match=generation)
files.copy("media/dir/first", "media/copy")
files.mv("media/copy", "media/moved")
files.merge("media/merged", ["media/moved", "media/dir/whole"])
assert files.cat_file("media/merged", start=-5) == DATA[-2:] + b"new"
assert files.setxattrs("media/moved", colour="red") == {"colour": "red"}
assert files.ls("media") == ["media/dir", "media/merged", "media/moved"]
assert files.cat("media/dir/s*") == {"media/dir/second": DATA}
with files.open("media/moved") as file:
    file.seek(UNIT)
    assert file.read() == DATA[UNIT:]
with pytest.raises(FileExistsError):
    files.pipe_file("media/moved", b"", mode="create")
files.rm("media", recursive=True)
assert not bucket.exists()
