"""Ordinary tests of the shop. Each runs within a transaction, and redeems a coupon once."""

from urllib.request import urlopen

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import User
from django.test import AsyncRequestFactory, RequestFactory, TestCase
from rest_framework.test import APIClient
from shop import views
from shop.models import Coupon, Credit


class CouponTests(TestCase):
    @classmethod
    def setUpTestData(cls):
        Coupon.objects.create(code="spring")
        cls.user = User.objects.create(username="ann")

    def test_client(self):
        self.assertEqual(self.client.post("/client/spring", {"owner": "ann"}).status_code, 201)
        self.assertEqual(Credit.objects.count(), 1)

    def test_factory(self):
        request = RequestFactory().post("/")
        request.user = self.user
        self.assertEqual(views.by_factory(request, code="spring").status_code, 201)

    async def test_async_client(self):
        self.assertEqual((await self.async_client.post("/async/spring", {"owner": "ann"})).status_code, 201)

    async def test_async_view(self):
        self.assertEqual((await views.called_directly(AsyncRequestFactory().post("/direct"))).status_code, 201)

    def test_async_view_from_thread(self):
        self.assertEqual(async_to_sync(views.called_directly)(RequestFactory().post("/")).status_code, 201)

    def test_needs_transaction(self):
        with self.captureOnCommitCallbacks() as callbacks:
            self.client.post("/later")
        self.assertEqual(len(callbacks), 1)


@pytest.mark.django_db
def test_class(rf):
    Coupon.objects.create(code="summer")
    assert views.ByClass.as_view()(rf.post("/", {"code": "summer"})).status_code == 201


@pytest.mark.django_db
def test_rest_framework():
    Coupon.objects.create(code="summer")
    client = APIClient()
    client.force_authenticate(User.objects.create(username="bob"))
    assert client.post("/rest/summer").status_code == 201


def test_live_server(live_server):
    assert urlopen(f"{live_server.url}/live", data=b"").status == 201
