"""Each view renames or deletes a row of a table of its own. A rename brings a deleted row back."""

from django.contrib.auth.decorators import login_required
from django.contrib.auth.models import Group, Permission, User
from django.contrib.sessions.models import Session
from django.http import HttpResponse
from django.shortcuts import get_object_or_404
from django.urls import path
from rest_framework.decorators import api_view, permission_classes
from rest_framework.permissions import IsAuthenticated


def change(request, model, pk, field):
    row = get_object_or_404(model, pk=pk)
    if request.method == "DELETE":
        row.delete()
    else:
        setattr(row, field, "renamed")
        row.save()
    return HttpResponse()


@login_required
def by_session(request, pk):
    return change(request, Group, pk, "name")


@api_view(["POST", "DELETE"])
@permission_classes([IsAuthenticated])
def by_forced_login(request, pk):
    return change(request, Permission, pk, "name")


@login_required
def by_factory(request, pk):
    return change(request, User, pk, "first_name")


def by_async_client(request, pk):
    return change(request, Session, pk, "session_data")


urlpatterns = [
    path("groups/<int:pk>", by_session),
    path("permissions/<int:pk>", by_forced_login),
    path("users/<int:pk>", by_factory),
    path("sessions/<pk>", by_async_client),
]
