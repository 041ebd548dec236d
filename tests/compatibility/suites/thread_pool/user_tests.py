"""Two routes that each send their statements from two threads. One uses FastAPI's pool, and one starts a thread."""

import os
import threading

import fastapi
import psycopg
from fastapi.testclient import TestClient

web = fastapi.FastAPI()


def execute(statement):
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as db:
        db.execute(statement)


execute("CREATE TABLE IF NOT EXISTS notes (n int)")


async def count_notes():
    """FastAPI runs this in the event loop's thread."""
    execute("SELECT count(*) FROM notes")


@web.post("/pooled", dependencies=[fastapi.Depends(count_notes)])
def add_note():
    """FastAPI runs this after its dependency, in a thread of AnyIO's pool."""
    execute("INSERT INTO notes VALUES (1)")


@web.post("/threaded", dependencies=[fastapi.Depends(count_notes)])
async def add_note_in_own_thread():
    thread = threading.Thread(target=add_note)
    thread.start()
    thread.join()


def test_thread_pool():
    assert TestClient(web).post("/pooled").status_code == 200


def test_own_thread():
    assert TestClient(web).post("/threaded").status_code == 200
