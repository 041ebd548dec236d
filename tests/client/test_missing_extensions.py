"""Without an extension, whatever needs it says so, and the rest of the client works."""

import pytest

from tenfold import InvalidArgument, LocalCluster
from tenfold.cluster import extensions


@pytest.fixture(autouse=True)
def no_extensions(monkeypatch):
    monkeypatch.setattr(extensions, "manifests", dict)


async def test_a_service_of_a_missing_extension_names_it(client):
    for name in {"edge", "items", "search"} & set(dir(client)):
        with pytest.raises(InvalidArgument, match=f"client.{name}: needs the extension {name}"):
            getattr(client, name)


async def test_a_transaction_needs_items_only_for_a_table(client):
    async with client.transaction() as transaction:
        with pytest.raises(InvalidArgument, match="table: needs the extension items"):
            transaction.table("orders")


@pytest.mark.parametrize(
    ("option", "value", "extension"),
    [("aws_fallback", "http://127.0.0.1:5000", "aws"), ("sql_superuser", True, "postgres")],
)
def test_an_option_of_a_missing_extension_is_refused(option, value, extension, tmp_path):
    with pytest.raises(InvalidArgument, match=f"{option}: needs the extension {extension}"):
        LocalCluster(dir=tmp_path, **{option: value})
