"""django-storages with public files: save one, wait for a line on the input, and continue."""

import sys
from urllib.error import HTTPError
from urllib.request import urlopen

import boto3
import django
from django.conf import settings
from django.core.files.base import ContentFile
from django.core.files.storage import storages


def storage(**options):
    return {"BACKEND": "storages.backends.s3.S3Storage", "OPTIONS": {"bucket_name": "media", **options}}


def status_of(url):
    try:
        with urlopen(url, timeout=60) as response:
            return response.status
    except HTTPError as error:
        return error.code


def save_files(suffix):
    public = storages["default"].save(f"logo-{suffix}.txt", ContentFile(b"public"))
    private = storages["private"].save(f"invoice-{suffix}.txt", ContentFile(b"private"))
    return public, private


def check_files(public, private):
    assert status_of(storages["default"].url(public)) == 200
    assert status_of(storages["default"].url(private)) == 403
    assert status_of(storages["private"].url(private)) == 200


settings.configure(
    STORAGES={"default": storage(default_acl="public-read", querystring_auth=False), "private": storage()}
)
django.setup()
boto3.client("s3").create_bucket(Bucket="media")
before = save_files("before")
check_files(*before)
print("ready", flush=True)
sys.stdin.readline()
check_files(*save_files("after"))
check_files(*before)
print("done")
