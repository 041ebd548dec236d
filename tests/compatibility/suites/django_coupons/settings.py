"""The settings of a small Django project. ENGINE=sqlite3 replaces its database."""

import os

SECRET_KEY = "for tests"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "shop"]
DATABASES = {"default": {"ENGINE": f"django.db.backends.{os.environ.get('ENGINE', 'postgresql')}", "NAME": "shop"}}
ROOT_URLCONF = "shop.views"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
STATIC_URL = "/static/"
