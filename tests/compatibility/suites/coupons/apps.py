"""One check-then-act race for each way in which a test can reach an application. FIXED=1 locks the coupon."""

import os
import sqlite3
from contextlib import closing
from typing import Annotated

import fastapi
import flask
import psycopg
import psycopg2
import sqlalchemy
from sqlalchemy import orm
from starlette.applications import Starlette
from starlette.responses import Response
from starlette.routing import Route

URL = os.environ["DATABASE_URL"]
READ = "select used from coupons where code = %s" + (" for update" if os.environ.get("FIXED") else "")
MARK = "update coupons set used = true where code = %s"
CREDIT = "insert into credits (code) values (%s)"

flask_app = flask.Flask("coupons")


@flask_app.post("/flask/<code>")
def redeem_in_flask(code):
    if flask.session.get("user") != "ann":
        return "", 401
    with closing(psycopg2.connect(URL)) as connection, connection, connection.cursor() as cursor:
        cursor.execute(READ, [code])
        if cursor.fetchone()[0]:
            return "", 409
        cursor.execute(MARK, [code])
        cursor.execute(CREDIT, [code])
    return "", 201


@flask_app.post("/login")
def log_in():
    flask.session["user"] = "ann"
    return ""


flask_app.secret_key = "for tests"


def plain_app(environ, start_response):
    code = environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"])).decode()
    with psycopg.connect(URL) as connection:
        is_used = connection.execute(READ, [code]).fetchone()[0]
        if not is_used:
            connection.execute(MARK, [code])
            connection.execute(CREDIT, [code])
    start_response("409 Conflict" if is_used else "201 Created", [("Content-Type", "text/plain")])
    return [b""]


engine = sqlalchemy.create_engine(URL.replace("postgresql:", "postgresql+psycopg:"), pool_pre_ping=True)
fastapi_app = fastapi.FastAPI()


def open_session():
    with orm.Session(engine) as session:
        yield session


@fastapi_app.post("/fastapi/{code}", status_code=201)
def redeem_in_fastapi(code: str, session: Annotated[orm.Session, fastapi.Depends(open_session)]):
    connection = session.connection()
    if connection.exec_driver_sql(READ, (code,)).scalar():
        raise fastapi.HTTPException(409)
    connection.exec_driver_sql(MARK, (code,))
    connection.exec_driver_sql(CREDIT, (code,))
    session.commit()


async def redeem_in_starlette(request):
    code = (await request.json())["code"]
    async with await psycopg.AsyncConnection.connect(URL) as connection:
        if (await (await connection.execute(READ, [code])).fetchone())[0]:
            return Response(status_code=409)
        await connection.execute(MARK, [code])
        await connection.execute(CREDIT, [code])
    return Response(status_code=201)


starlette_app = Starlette(routes=[Route("/starlette", redeem_in_starlette, methods=["POST"])])


@fastapi_app.post("/shared/{code}", status_code=201)
def redeem_in_shared_session(code: str, session: Annotated[orm.Session, fastapi.Depends(open_session)]):
    redeem_in_fastapi(code, session)


@flask_app.post("/sqlite")
def write_to_sqlite():
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("create table notes (text)")
    return "", 201
