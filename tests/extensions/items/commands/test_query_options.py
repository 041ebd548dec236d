"""The options of `items query` follow the table's schema."""

from unittest.mock import AsyncMock, MagicMock

import pytest

from tenfold.extensions.items import commands as items


@pytest.mark.parametrize(("key_type", "prefix"), [("B", b"\x00\xff"), ("S", "AP8=")])
async def test_the_prefix_of_an_items_query_has_the_type_of_the_sort_key(key_type, prefix):
    schema = MagicMock(types={"device": "S", "reading": key_type}, **{"names.return_value": ["device", "reading"]})
    client = MagicMock(**{"items.schema": AsyncMock(return_value=schema)})
    await items.query(client, MagicMock(), "readings", "d1", begins="AP8=")
    assert client.items.table().query.call_args.kwargs["begins"] == prefix
