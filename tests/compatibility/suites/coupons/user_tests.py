"""Ordinary tests of apps.py. Each redeems a coupon once."""

import apps
import httpx
import pytest
import webtest
from fastapi.testclient import TestClient
from sqlalchemy import orm


def test_flask():
    with apps.flask_app.test_client() as client:
        client.post("/login")
        assert client.post("/flask/spring").status_code == 201


def test_webtest():
    webtest.TestApp(apps.plain_app).post("/webtest", "spring", status=201)


def test_fastapi():
    with TestClient(apps.fastapi_app) as client:
        assert client.post("/fastapi/spring").status_code == 201


@pytest.mark.asyncio
async def test_httpx():
    async with httpx.AsyncClient(transport=httpx.ASGITransport(apps.starlette_app), base_url="http://test") as client:
        assert (await client.post("/starlette", json={"code": "spring"})).status_code == 201


@pytest.fixture
def rolled_back(monkeypatch):
    with apps.engine.connect() as connection, connection.begin() as transaction:
        session = orm.Session(connection)
        monkeypatch.setitem(apps.fastapi_app.dependency_overrides, apps.open_session, lambda: session)
        yield
        transaction.rollback()


def test_one_connection(rolled_back):
    assert TestClient(apps.fastapi_app).post("/shared/spring").status_code == 201


def test_sqlite():
    assert apps.flask_app.test_client().post("/sqlite").status_code == 201
