"""The sweep with the third node behind: n3 has missed the last writes, and starts with the damaged n2 before n1."""

import pytest

from tests.process.damage.sweep import Case, Templates, cases, copy_of


@pytest.fixture(scope="module")
def templates(tmp_path_factory):
    return Templates(tmp_path_factory.mktemp("templates"))


@pytest.mark.parametrize(
    ("row", "damage"), cases("behind", sample=[("log", "cut"), ("manifest", "zero"), ("records", "delete")])
)
async def test_behind(templates, tmp_path, row, damage):
    template, recent = await templates.behind(row)
    async with copy_of(template, tmp_path) as cluster:
        case = Case(cluster, row, damage, [recent, await templates.used(row), templates.early])
        await case.start("n2", "n3")
        await case.check_without_n1()
        await case.start("n1")
        await case.check_repaired()
