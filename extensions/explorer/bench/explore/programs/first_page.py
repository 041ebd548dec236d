"""Write a manifest of the objects in S3. The naive version reads only the first page of the listing."""

import sys

import boto3

s3 = boto3.client("s3")


def setup() -> None:
    s3.create_bucket(Bucket="files")
    for name in "abc":
        s3.put_object(Bucket="files", Key=f"in/{name}")


def run() -> None:
    if "--naive" in sys.argv:
        pages = [s3.list_objects_v2(Bucket="files", Prefix="in/")]
    else:
        pages = s3.get_paginator("list_objects_v2").paginate(Bucket="files", Prefix="in/")
    keys = [entry["Key"] for page in pages for entry in page.get("Contents", ())]
    s3.put_object(Bucket="files", Key="manifest", Body=" ".join(keys))


def check() -> None:
    manifest = s3.get_object(Bucket="files", Key="manifest")["Body"].read().decode()
    assert manifest == "in/a in/b in/c", f"the manifest lists {manifest}"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
