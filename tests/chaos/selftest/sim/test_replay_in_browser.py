"""The page of a simulated run in Chromium."""

import re
import shlex

import pytest
from playwright.sync_api import expect

from tenfold.chaos.selftest.sim.case import Case
from tenfold.chaos.selftest.sim.replay.lessons import lesson_command
from tenfold.chaos.selftest.sim.replay.page import write_page
from tenfold.chaos.selftest.sim.replay.recorder import Recorder
from tenfold.chaos.selftest.sim.run import Options
from tenfold.chaos.sim_cli import app
from tenfold.client.cli.output import run_app
from tenfold.client.kv import Kv
from tests.browser import browser, page

__all__ = ["browser", "page"]

pytestmark = pytest.mark.long

KEY = "</script><img src=x>"
VALUE = "<!--<svg onload=f()>"


@pytest.fixture(scope="module")
def pages(tmp_path_factory):
    """Written before the browser starts, because Playwright's event loop would keep the simulator's from running."""
    folder = tmp_path_factory.mktemp("pages")
    arguments = shlex.split(lesson_command("votes-for-an-older-log"))[2:-1]
    assert run_app(app, [*arguments, str(folder / "lesson.html")], name="tenfold sim") == 1

    put = Kv.put

    async def put_markup_first(kv, *arguments, **options):
        await put(kv, KEY, VALUE)
        return await put(kv, *arguments, **options)

    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(Kv, "put", put_markup_first)
        case, recorder = Case(Options(1, 1.0, nodes=5, shards=1, clients=2, kinds=())), Recorder()
        write_page(folder / "markup.html", case, case.run(recorder.run), recorder, KEY)
    return folder


def test_a_lesson_plays_up_to_its_violation_unless_it_is_paused(pages, page):
    page.clock.install()
    page.goto((pages / "lesson.html").as_uri())
    page.clock.pause_at(page.evaluate("Date.now()") / 1000 + 60)
    sentence = page.get_by_role("status")
    page.get_by_role("button", name="Play").click()
    page.get_by_role("button", name="Pause").click()
    page.clock.run_for(60_000)
    expect(sentence).not_to_contain_text("Violation")
    page.get_by_role("button", name="Play").click()
    page.clock.run_for(60_000)
    expect(sentence).to_contain_text("Violation: incomplete leader")
    expect(page.get_by_role("button", name="Play")).to_be_visible()


@pytest.mark.parametrize("width", [390, 1280])
def test_a_lesson_opens_at_its_violation_and_can_be_stepped_through(pages, page, width):
    requests = []
    page.on("request", lambda request: requests.append(request.url))
    page.set_viewport_size({"width": width, "height": 800})
    page.goto((pages / "lesson.html").as_uri())
    sentence = page.get_by_role("status")
    expect(sentence).to_contain_text("Violation: incomplete leader")
    expect(page.locator("section", has_text="Why Raft has this rule")).to_contain_text("section 5.4.1")
    term = int(re.search(r"in term (\d+)", sentence.inner_text())[1])
    leader = page.locator(".logs tbody tr", has_text="leader").filter(has_text=f"term {term}")
    voter = page.locator(".logs tbody tr", has_text="follower").filter(has_text=f"term {term}")
    assert leader.get_by_title(f"of term {term - 1}").count() < voter.get_by_title(f"of term {term - 1}").count()
    assert voter.locator(".committed").count() > 0
    assert page.locator(".message").count() > 2
    rows, picture = (page.locator(f".rows > {part}").bounding_box() for part in ("ol", "svg"))
    assert rows["height"] == picture["height"], "each dot and arrow must be beside its own step"
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    assert page.locator(".logs").evaluate("logs => logs.scrollWidth <= logs.clientWidth")

    page.keyboard.press("ArrowLeft")
    expect(sentence).to_contain_text(" sends ")
    election = page.locator(".election:visible").last
    expect(election).to_contain_text("grants its vote, although the candidate's log ends")
    election.get_by_role("button").click()
    expect(sentence).to_contain_text(f"becomes candidate in term {term}")
    page.get_by_role("slider").fill("0")
    expect(sentence).to_contain_text("opens its replica in term 0")
    page.get_by_role("button", name="Violation").click()
    expect(sentence).to_contain_text("Violation")
    page.get_by_label("Shard").select_option("0")
    expect(page.locator("h2:visible", has_text="Elections")).to_have_text("Elections in shard 0 (metadata)")
    assert requests == [(pages / "lesson.html").as_uri()]


def test_keys_and_values_stay_text(pages, page):
    page.goto((pages / "markup.html").as_uri())
    steps = page.evaluate("JSON.parse(document.getElementById('data').textContent).widgets.replay.shards[1].steps")
    position = next(position for position, step in enumerate(steps) if KEY in step[4])
    page.get_by_role("slider").fill(str(position))
    expect(page.get_by_role("status")).to_contain_text(f"put {KEY} = {VALUE}")
    expect(page.locator("[aria-current]")).to_contain_text(KEY)
    assert page.locator("img, [onload]").count() == 0
