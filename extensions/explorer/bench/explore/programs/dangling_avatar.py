"""Replace a user's picture in S3, and point their row at it. The naive version deletes the old picture first."""

import os
import sys

import boto3
import psycopg

s3 = boto3.client("s3")
URL = os.environ["DATABASE_URL"]


def setup() -> None:
    s3.create_bucket(Bucket="avatars")
    s3.put_object(Bucket="avatars", Key="ann/old.png", Body=b"old")
    with psycopg.connect(URL) as database:
        database.execute("CREATE TABLE users (name text PRIMARY KEY, avatar text)")
        database.execute("INSERT INTO users VALUES ('ann', 'ann/old.png')")


def current_avatar(database: psycopg.Connection[tuple[str]]) -> str:
    ((avatar,),) = database.execute("SELECT avatar FROM users WHERE name = 'ann'").fetchall()
    return avatar


def run() -> None:
    with psycopg.connect(URL, autocommit=True) as database:
        previous = current_avatar(database)
        s3.put_object(Bucket="avatars", Key="ann/new.png", Body=b"new")
        if "--naive" in sys.argv:
            s3.delete_object(Bucket="avatars", Key=previous)
        database.execute("UPDATE users SET avatar = 'ann/new.png' WHERE name = 'ann'")
        if "--naive" not in sys.argv and previous != "ann/new.png":
            s3.delete_object(Bucket="avatars", Key=previous)


def check() -> None:
    with psycopg.connect(URL) as database:
        s3.head_object(Bucket="avatars", Key=current_avatar(database))


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
