"""Create an object in S3 unless it exists. The naive version takes a 409 to mean the same as a 412."""

import sys

import boto3
from botocore.exceptions import ClientError

s3 = boto3.client("s3")


def setup() -> None:
    s3.create_bucket(Bucket="files")


def run() -> None:
    while True:
        try:
            s3.put_object(Bucket="files", Key="settings", Body="defaults", IfNoneMatch="*")
            return
        except ClientError as error:
            status = error.response["ResponseMetadata"]["HTTPStatusCode"]
            if status not in (409, 412):
                raise
            if status == 412 or "--naive" in sys.argv:
                return


def check() -> None:
    assert s3.list_objects_v2(Bucket="files")["KeyCount"] == 1, "the settings were not created"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
