"""An editor saves a page for the first time."""

from django.contrib.auth.models import User
from django.test import TestCase
from wagtail.models import Locale, Page


class EditorTests(TestCase):
    def test_first_save(self):
        Locale.objects.create(language_code="en")
        page = Page.add_root(title="Root").add_child(title="Home", slug="home")
        self.client.force_login(User.objects.create_superuser("ann"))
        response = self.client.post(f"/admin/pages/{page.id}/edit/", {"title": "Welcome", "slug": "home"})
        self.assertEqual(response.status_code, 302)
