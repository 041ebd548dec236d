"""The sweep beside a healthy majority: n2 is killed, damaged and restarted while n1 and n3 keep running."""

import pytest

from tests.process.damage.sweep import Case, Templates, cases, copy_of, write_last_round
from tests.process.damage.used_cluster import wait_until_replicas_agree


@pytest.fixture(scope="module")
def templates(tmp_path_factory):
    return Templates(tmp_path_factory.mktemp("templates"))


@pytest.mark.parametrize(("row", "damage"), cases("majority", sample=[("folder", "older"), ("table", "flip")]))
async def test_majority(templates, tmp_path, row, damage):
    template, recent = await templates.used(row), tmp_path / "recent"
    async with copy_of(template, tmp_path) as cluster:
        await cluster.start()
        await write_last_round(cluster, row, recent)
        await wait_until_replicas_agree(cluster)
        await cluster.kill("n2")
        case = Case(cluster, row, damage, [recent, template, templates.early])
        await case.start("n2")
        await case.check_repaired()
