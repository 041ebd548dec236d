"""Django's migrations and test runner, and PostGIS, work before and after the primary is killed."""

import psycopg
import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.postgres.processes import kill_primary, run_python, run_tenfold

pytestmark = pytest.mark.compatibility

SETTINGS = """
import multiprocessing, os
from psycopg.conninfo import conninfo_to_dict

# With `forkserver`, the default of Python 3.14, the parallel runner of Django 5.2 hangs on any database.
multiprocessing.set_start_method("spawn", force=True)

url = conninfo_to_dict(os.environ["DATABASE_URL"])
database = {name.upper(): url.get(name, "") for name in ("host", "port", "user", "password")}
DATABASES = {"default": database | {"ENGINE": "django.db.backends.postgresql", "NAME": url["dbname"]}}
INSTALLED_APPS += ["django.contrib.postgres", "shop"]
"""
MODELS = """
from django.db import models

class Product(models.Model):
    name = models.CharField(max_length=40, unique=True)
    details = models.JSONField(default=dict)
"""
TESTS = """
from django.contrib.auth.models import User
from django.db import IntegrityError
from django.test import TestCase, TransactionTestCase
from shop.models import Product

class RolledBack(TestCase):
    def test_login(self):
        User.objects.create_superuser("ann", password="secret")
        self.assertTrue(self.client.login(username="ann", password="secret"))
        self.assertEqual(self.client.get("/admin/").status_code, 200)

class Flushed(TransactionTestCase):
    reset_sequences = True

    def test_unique(self):
        self.assertEqual(Product.objects.create(name="tea").pk, 1)
        self.assertRaises(IntegrityError, Product.objects.create, name="tea")
"""
DISTANCE_KM = "select round(st_distance(place, 'POINT(19.05 47.50)') / 1000) from cities"


@pytest.fixture
async def cluster():
    async with LocalCluster(nodes=3, shards=1, protocols=["sql"]) as cluster:
        yield cluster


async def test_django_migrates_and_runs_its_tests(cluster, tmp_path):
    async def manage(*arguments):
        return await run_python(cluster, tmp_path, "manage.py", *arguments)

    await run_python(cluster, tmp_path, "-m", "django", "startproject", "site_config", ".")
    await manage("startapp", "shop")
    with (tmp_path / "site_config/settings.py").open("a") as settings:
        settings.write(SETTINGS)
    (tmp_path / "shop/models.py").write_text(MODELS)
    (tmp_path / "shop/tests.py").write_text(TESTS)
    await manage("makemigrations", "shop")
    await manage("migrate")
    await manage("shell", "-c", "Product.objects.create(name='tea')")
    assert "Ran 2 tests" in await manage("test", "--noinput")

    await kill_primary(cluster)
    (tmp_path / "shop/models.py").write_text(MODELS + "    price = models.IntegerField(default=7, db_index=True)\n")
    await manage("makemigrations", "shop")
    assert "shop.0002" in await manage("migrate")
    await manage("shell", "-c", "assert Product.objects.get(name='tea').price == 7")
    assert "Ran 2 tests" in await manage("test", "--noinput", "--parallel", "2")


async def test_postgis_is_in_new_databases_and_survives_a_reset_and_a_failover(cluster):
    async def execute(statement, **options):
        url = cluster.env()["DATABASE_URL"]
        async with await psycopg.AsyncConnection.connect(url, autocommit=True, **options) as connection:
            cursor = await connection.execute(statement)
            return cursor.description and await cursor.fetchall()

    await run_tenfold(cluster, "sql", "enable", "postgis")
    await run_tenfold(cluster, "reset", "--yes")
    await execute("create database maps")
    for database in ("tenfold", "maps"):
        await execute("create extension if not exists postgis", dbname=database)
        await execute("create table cities as select 'POINT(16.37 48.21)'::geography as place", dbname=database)
    await kill_primary(cluster)
    for database in ("tenfold", "maps"):
        assert await execute(DISTANCE_KM, dbname=database) == [(216,)]
