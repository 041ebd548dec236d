"""Each test sends one request, with ids and logins that no other test has."""

import random
import uuid

import apps
import django_app
import httpx
import pytest
import responses
import respx
import webtest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group, Permission, User
from django.contrib.sessions.backends.db import SessionStore
from fastapi.testclient import TestClient
from rest_framework.test import APIClient


@pytest.fixture(params=["POST", "DELETE"])
def method(request):
    return request.param


@pytest.fixture
def note():
    return uuid.uuid4().hex


@pytest.fixture
def pk():
    return random.randrange(1000, 1_000_000)


@pytest.fixture
def user(db):
    return User.objects.create(username="ann")


def test_store_redis(method, note):
    apps.keys.set(f"note:{note}", "new")
    assert apps.wsgi.test_client().open(f"/redis/{note}", method=method).status_code == 200


def test_store_mongodb(method):
    note = apps.documents.insert_one({"text": "new"}).inserted_id
    webtest.TestApp(apps.wsgi).request(f"/mongodb?note={note}", method=method)


def test_store_dynamodb(method, note):
    apps.dynamodb.create_table(
        TableName="notes",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    apps.dynamodb.put_item(TableName="notes", Item={"id": {"S": note}})
    assert TestClient(apps.asgi).request(method, "/dynamodb", json={"note": note}).status_code == 200


@pytest.mark.asyncio
async def test_store_s3(method, note):
    apps.s3.create_bucket(Bucket="notes")
    apps.s3.put_object(Bucket="notes", Key=note, Body=b"new")
    async with httpx.AsyncClient(transport=httpx.ASGITransport(apps.asgi), base_url="http://test") as client:
        assert (await client.request(method, "/s3", headers={"X-Note": note})).status_code == 200


def test_django_session(method, pk, user, client):
    Group.objects.create(pk=pk, name="new")
    client.force_login(user)
    assert client.generic(method, f"/groups/{pk}").status_code == 200


def test_django_forced_login(method, pk, user):
    Permission.objects.create(pk=pk, name="new", codename="new", content_type_id=1)
    client = APIClient()
    client.force_authenticate(user)
    assert client.generic(method, f"/permissions/{pk}").status_code == 200


def test_django_factory(method, pk, user, rf):
    User.objects.create(pk=pk, username="bob")
    request = rf.generic(method, "/")
    request.user = user
    assert django_app.by_factory(request, pk=pk).status_code == 200


def test_django_async_client(method, db, async_client):
    session = SessionStore()
    session.create()

    async def send():
        return await async_client.generic(method, f"/sessions/{session.session_key}")

    assert async_to_sync(send)().status_code == 200


@responses.activate
@respx.mock
def test_ship():
    responses.get("http://rates.invalid/today")
    responses.post("http://bank.invalid/charges")
    responses.post("http://ledger.invalid/entries")
    respx.post("http://carrier.invalid/parcels")
    assert TestClient(apps.asgi).post("/ship").status_code == 200
