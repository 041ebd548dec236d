"""Applications on SQLite, set up as the manuals of their libraries advise. Each route loses an update."""

import fastapi
import flask
import sqlmodel
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import Engine, StaticPool, event, text
from sqlalchemy.ext.asyncio import create_async_engine

READ = text("SELECT n FROM counter WHERE id = 1")
WRITE = text("UPDATE counter SET n = :n WHERE id = 1")

engine = sqlmodel.create_engine("sqlite://", connect_args={"check_same_thread": False}, poolclass=StaticPool)
async_engine = create_async_engine("sqlite+aiosqlite:///:memory:", connect_args={"timeout": 1})
db = SQLAlchemy()
api = fastapi.FastAPI()


class Counter(sqlmodel.SQLModel, table=True):
    id: int = sqlmodel.Field(primary_key=True)
    n: int
    name: str = sqlmodel.Field(max_length=3)


@event.listens_for(Engine, "connect")
def configure(connection, _entry):
    connection.cursor().execute("PRAGMA foreign_keys=ON")


@api.post("/sqlmodel")
def count_with_sqlmodel():
    with sqlmodel.Session(engine) as session:
        session.get(Counter, 1).n += 1
        session.commit()


@api.post("/async")
async def count_asynchronously():
    async with async_engine.begin() as connection:
        await connection.execute(WRITE, {"n": await connection.scalar(READ) + 1})


def create_flask_app(path):
    app = flask.Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{path}"
    db.init_app(app)

    @app.post("/flask")
    def count_with_flask():
        db.session.execute(WRITE, {"n": db.session.scalar(READ) + 1})
        db.session.commit()
        return ""

    return app
