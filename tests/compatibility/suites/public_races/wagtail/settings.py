"""A host project for Wagtail. The project of its own tests has several hundred tables, which takes minutes."""

SECRET_KEY = "for tests"
INSTALLED_APPS = [
    *(f"wagtail.{name}" for name in ("admin", "users", "images", "documents", "search")),
    *(f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions", "messages")),
    "wagtail",
    "taggit",
]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "site"}}
ROOT_URLCONF = "urls"
LANGUAGE_CODE = "en"
STATIC_URL = "/static/"
USE_TZ = True
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}]
WAGTAILSEARCH_BACKENDS = {"default": {"BACKEND": "wagtail.search.backends.database.fallback"}}
WAGTAILADMIN_BASE_URL = "http://testserver"
