"""A route for each kind of race in Postgres. With FIXED, each does exactly what its remedy says."""

import os

import flask
import psycopg
from psycopg.types.json import Jsonb

FIXED = bool(os.environ["FIXED"])
JOURNEYS = [
    *("/count", "/tally", "/redeem", "/exchange", "/withdraw", "/spend", "/seat", "/seats", "/name", "/join"),
    *("/deposit", "/leave /demote", "/boxes /discard", "/label/colour /label/size"),
]
app = flask.Flask("shop")


def connect(*, in_transaction=False):
    return psycopg.connect(os.environ["DATABASE_URL"], autocommit=not in_transaction)


with connect() as setup:
    setup.execute(f"""
        CREATE TABLE counts (id int PRIMARY KEY, n int); INSERT INTO counts VALUES (1, 5);
        CREATE TABLE balances (id int PRIMARY KEY, n int); INSERT INTO balances VALUES (1, 5);
        CREATE TABLE coupons (id int PRIMARY KEY, used bool); INSERT INTO coupons VALUES (1, false);
        CREATE TABLE codes (id int PRIMARY KEY); INSERT INTO codes VALUES (1);
        CREATE TABLE parcels (id int PRIMARY KEY, labels jsonb); INSERT INTO parcels VALUES (1, '{{}}');
        CREATE TABLE credits (cents int);
        CREATE TABLE tokens (code int);
        CREATE TABLE seats (n int {"UNIQUE" if FIXED else ""}, paid bool);
        CREATE TABLE teams (id serial PRIMARY KEY); INSERT INTO teams DEFAULT VALUES;
        CREATE TABLE users (name text UNIQUE, team int REFERENCES teams);
        CREATE TABLE members (name text PRIMARY KEY, owns bool);
        INSERT INTO members VALUES ('ann', true), ('bob', true);
        CREATE TABLE boxes (id serial PRIMARY KEY);
        CREATE TABLE items (box int REFERENCES boxes ON DELETE CASCADE)""")


@app.post("/count")
def count():
    with connect() as db:
        (n,) = db.execute("SELECT n FROM counts WHERE id = 1").fetchone()
        db.execute(f"UPDATE counts SET n = {'n + 1' if FIXED else n + 1} WHERE id = 1")
    return ""


@app.post("/label/<name>")
def label(name):
    with connect() as db:
        (labels,) = db.execute("SELECT labels FROM parcels WHERE id = 1").fetchone()
        if FIXED:
            db.execute("UPDATE parcels SET labels = labels || %s WHERE id = 1", [Jsonb({name: "set"})])
        else:
            db.execute("UPDATE parcels SET labels = %s WHERE id = 1", [Jsonb({**labels, name: "set"})])
    return ""


@app.post("/tally")
def tally():
    with connect() as db:
        (n,) = db.execute("SELECT n FROM counts WHERE id = 1").fetchone()
        new = "counts.n + 1" if FIXED else n + 1
        db.execute(f"INSERT INTO counts VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET n = {new}")
    return ""


@app.post("/redeem")
def redeem():
    with connect() as db:
        if db.execute("SELECT used FROM coupons WHERE id = 1").fetchone()[0]:
            return "", 409
        if not db.execute(f"UPDATE coupons SET used = true WHERE id = 1 {'AND NOT used' if FIXED else ''}").rowcount:
            return "", 409
        db.execute("INSERT INTO credits VALUES (5)")
    return ""


@app.post("/exchange")
def exchange():
    with connect() as db:
        if not db.execute("SELECT id FROM codes WHERE id = 1").fetchone():
            return "", 400
        if FIXED and not db.execute("DELETE FROM codes WHERE id = 1").rowcount:
            return "", 400
        db.execute("INSERT INTO tokens VALUES (1)")
        if not FIXED:
            db.execute("DELETE FROM codes WHERE id = 1")
    return ""


@app.post("/withdraw")
def withdraw():
    with connect(in_transaction=True) as db:
        (n,) = db.execute("SELECT n FROM balances WHERE id = 1").fetchone()
        db.execute("SELECT id FROM teams WHERE id = 1 FOR UPDATE")
        if FIXED:
            (n,) = db.execute("SELECT n FROM balances WHERE id = 1").fetchone()
        db.execute("UPDATE balances SET n = %s WHERE id = 1", [n - 1])
    return ""


@app.post("/deposit")
def deposit():
    """The other writer in the remedy of /withdraw. If it wrote `counts`, its lock would hide the other remedies."""
    with connect(in_transaction=True) as db:
        if FIXED:
            db.execute("SELECT id FROM teams WHERE id = 1 FOR UPDATE")
        db.execute("UPDATE balances SET n = n + 3 WHERE id = 1")
    return ""


@app.post("/spend")
def spend():
    with connect(in_transaction=FIXED) as db:
        (n,) = db.execute("SELECT n FROM counts WHERE id = 1 FOR UPDATE").fetchone()
        db.execute("UPDATE counts SET n = %s WHERE id = 1", [n - 2])
    return ""


@app.post("/seat", defaults={"rows": 1})
@app.post("/seats", defaults={"rows": 3})
def book(rows):
    with connect() as db:
        if db.execute("SELECT n FROM teams, seats").fetchall():
            return "", 409
        try:
            db.execute("INSERT INTO seats (n, paid) VALUES " + ", ".join(f"({n}, false)" for n in range(rows)))
        except psycopg.errors.UniqueViolation:
            return "", 409
    return ""


@app.post("/name")
def take_name():
    with connect() as db:
        if db.execute("SELECT 1 FROM users WHERE name = 'bob'").fetchone():
            return "", 409
        try:
            db.execute("INSERT INTO users VALUES ('bob')")
        except psycopg.errors.UniqueViolation:
            return "", 409 if FIXED else 500
    return ""


@app.post("/join")
def join():
    with connect(in_transaction=FIXED) as db:
        if db.execute("SELECT 1 FROM users WHERE name = 'ann'").fetchone():
            return "", 409
        (team,) = db.execute("INSERT INTO teams DEFAULT VALUES RETURNING id").fetchone()
        try:
            db.execute("INSERT INTO users VALUES ('ann', %s)", [team])
        except psycopg.errors.UniqueViolation:
            db.rollback()
            return "", 409
    return ""


@app.post("/leave", defaults={"name": "ann", "change": "DELETE FROM members"})
@app.post("/demote", defaults={"name": "bob", "change": "UPDATE members SET owns = false"})
def remove_owner(name, change):
    with connect(in_transaction=True) as db:
        if FIXED:
            db.execute("SELECT id FROM teams WHERE id = 1 FOR UPDATE")
        if not db.execute("SELECT count(*) FROM members WHERE owns AND name <> %s", [name]).fetchone()[0]:
            return "", 409
        db.execute(f"{change} WHERE name = %s", [name])
    return ""


def note_visit():
    with connect() as db:
        db.execute("UPDATE counts SET n = 0 WHERE id = 1")


@app.post("/boxes")
def fill_box():
    note_visit()
    with connect(in_transaction=FIXED) as db:
        (box,) = db.execute("INSERT INTO boxes DEFAULT VALUES RETURNING id").fetchone()
        db.execute("INSERT INTO items VALUES (%s)", [box])
    return ""


@app.post("/discard")
def discard_box():
    note_visit()
    with connect() as db:
        return "", 200 if db.execute("DELETE FROM boxes WHERE id = 1").rowcount else 404
