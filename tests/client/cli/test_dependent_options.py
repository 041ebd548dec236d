"""Options whose meaning depends on another option are honoured or refused."""

from unittest.mock import AsyncMock, MagicMock

import pytest
import typer

from tenfold.client.cli.commands import cache
from tenfold.client.cli.commands.stream.windows import windows
from tenfold.extensions.items import commands as items


@pytest.mark.parametrize(("iterations", "reports"), [(None, 1), (3, 3)])
async def test_cache_stats_prints_its_iterations_without_watch(capsys, iterations, reports):
    client = AsyncMock(**{"cache.stats.return_value": []})
    await cache.stats(client, every=0, iterations=iterations, json=True)
    assert len(capsys.readouterr().out.splitlines()) == reports


async def test_windows_by_count_refuse_a_step_with_a_unit():
    with pytest.raises(typer.BadParameter, match="without a unit"):
        await windows(AsyncMock(), "t", records=200, every="2m")


@pytest.mark.parametrize(("key_type", "prefix"), [("B", b"\x00\xff"), ("S", "AP8=")])
async def test_the_prefix_of_an_items_query_has_the_type_of_the_sort_key(key_type, prefix):
    schema = MagicMock(types={"device": "S", "reading": key_type}, **{"names.return_value": ["device", "reading"]})
    client = MagicMock(**{"items.schema": AsyncMock(return_value=schema)})
    await items.query(client, MagicMock(), "readings", "d1", begins="AP8=")
    assert client.items.table().query.call_args.kwargs["begins"] == prefix
