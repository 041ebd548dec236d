"""One check-then-act race for each way in which a test can call a view. FIXED=1 locks the coupon."""

import os

from django.db import transaction
from django.http import HttpResponse
from django.urls import path, re_path
from django.views import View
from django.views.decorators.http import require_POST
from rest_framework.decorators import api_view, permission_classes
from rest_framework.permissions import IsAuthenticated

from .models import Coupon, Credit


def coupons():
    return Coupon.objects.select_for_update() if os.environ.get("FIXED") else Coupon.objects


@transaction.atomic
def by_client(request, code):
    coupon = coupons().get(code=code)
    if coupon.used:
        return HttpResponse(status=409)
    coupon.used = True
    coupon.save()
    Credit.objects.create(owner=request.POST["owner"])
    return HttpResponse(status=201)


@require_POST
def by_factory(request, code):
    with transaction.atomic():
        coupon = coupons().get(code=code)
        if coupon.used:
            return HttpResponse(status=409)
        coupon.used = True
        coupon.save()
        Credit.objects.create(owner=request.user.username)
    return HttpResponse(status=201)


class ByClass(View):
    @transaction.atomic
    def post(self, request):
        coupon = coupons().get(code=request.POST["code"])
        if coupon.used:
            return HttpResponse(status=409)
        coupon.used = True
        coupon.save()
        Credit.objects.create(owner="class")
        return HttpResponse(status=201)


@api_view(["POST"])
@permission_classes([IsAuthenticated])
@transaction.atomic
def by_rest_framework(request, code):
    coupon = coupons().get(code=code)
    if coupon.used:
        return HttpResponse(status=409)
    coupon.used = True
    coupon.save()
    Credit.objects.create(owner=request.user.username)
    return HttpResponse(status=201)


async def by_async_client(request, code):
    coupon = await Coupon.objects.aget(code=code)
    unused = Coupon.objects.filter(id=coupon.id, **({"used": False} if os.environ.get("FIXED") else {}))
    if coupon.used or not await unused.aupdate(used=True):
        return HttpResponse(status=409)
    await Credit.objects.acreate(owner=request.POST["owner"])
    return HttpResponse(status=201)


async def called_directly(request):
    await Credit.objects.acreate(owner="direct")
    return HttpResponse(status=201)


def after_commit(request):
    Credit.objects.create(owner="later")
    transaction.on_commit(lambda: None)
    return HttpResponse(status=201)


urlpatterns = [
    path("client/<slug:code>", by_client),
    path("factory/<slug:code>", by_factory),
    re_path(r"^rest/(?P<code>\w+)$", by_rest_framework),
    path("async/<slug:code>", by_async_client),
    path("direct", called_directly),
    path("later", after_commit),
    path("live", after_commit),
]
