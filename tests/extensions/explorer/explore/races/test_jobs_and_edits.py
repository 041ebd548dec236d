"""A job that saves a whole row loses the edit of a later request, whichever of the two usually comes first."""

from types import SimpleNamespace

import pytest

from tests.extensions.explorer.explore.races.web_world import Session, explore_web

LINKS = [("links", "a", {"title": "old", "icon": ""})]
JOB_DELAYS_S = {"before the edit": 0.0, "around the edit": 0.2, "after the edit": 0.5}


def explore_job(delay_s, *, saves_whole_row, **settings):
    async def refresh(db):
        await db.send("jobs", "a")
        return 202

    async def rename(db):
        await db.pause(0.3)
        db.begin()
        await db.change("links", "a", title="new")
        await db.commit()
        return 204

    async def worker(client):
        db = Session(client.world, SimpleNamespace(server=client.name, number=-1, call=SimpleNamespace(headers=())))
        db.process = "worker"
        while True:
            if link := await client.receive("jobs"):
                await db.pause(delay_s)
                row = await db.read("links", link)
                await db.pause(0.15)
                await db.change("links", link, **(row if saves_whole_row else {}) | {"icon": "a.png"})
                await client.acknowledge("jobs", link)
            await db.pause(0.05)

    requests = ["POST /refresh", "POST /rename"]
    return explore_web([refresh, rename], requests, LINKS, "race", workers={"worker": worker}, settings=settings)


@pytest.mark.parametrize("timing", JOB_DELAYS_S)
def test_one_of_the_first_plans_shows_the_lost_update(timing):
    (finding,) = explore_job(JOB_DELAYS_S[timing], saves_whole_row=True, judged_plans_max=2).findings
    assert finding.cause.key == "lost-update"
    assert 'is "old" instead of "new"' in finding.headline


@pytest.mark.long
@pytest.mark.parametrize("timing", JOB_DELAYS_S)
def test_a_job_that_writes_only_its_own_column_passes(timing):
    assert explore_job(JOB_DELAYS_S[timing], saves_whole_row=False).verdict == "ok"
