"""A host project for django-oidc-provider, whose package does not contain its tests."""

SECRET_KEY = "for tests"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "oidc_provider"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "provider"}}
ROOT_URLCONF = "urls"
SITE_URL = "http://testserver"
USE_TZ = True
