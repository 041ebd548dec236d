"""`python -m docs.generate.animation` records docs/images/dashboard.gif from a real cluster. It needs Chromium.

The dashboard's clients write, the node that leads the most shards is killed, and the clients read their data back.
The frames are screenshots, and play at the speed of the run. Only the outline of a button that is about to be pressed
is added. The file is replaced only if the verdict is ok. Record on an idle host, or the outage is longer than usual.
"""

import io
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path

from PIL import Image, ImageDraw
from playwright.sync_api import Locator, Page, expect, sync_playwright

from tenfold.chaos.selftest.service import CORE_SERVICES

ANIMATION = Path(__file__).resolve().parents[1] / "images/dashboard.gif"
BYTES_MAX = 1_000_000
TENFOLD = (sys.executable, "-m", "tenfold")
NODES = 3
SHARDS = 6
WIDTH = 1200
HEIGHT = 965
FRAME_S = 0.3
LAST_FRAME_S = 4.0
TIMEOUT_S = 60
COLOURS = 255
"""A GIF has 256, and one marks the pixels that have not changed."""
OUTLINE_COLOUR = "#d92d20"
OUTLINE_PIXELS = 4


class Film:
    """The screenshots of a page, with the times at which they were taken."""

    def __init__(self, page: Page) -> None:
        self._page = page
        self._frames: list[Image.Image] = []
        self._times_s: list[float] = []

    def record(self, seconds: float, outlined: Locator | None = None) -> None:
        end_s = time.monotonic() + seconds
        while (now_s := time.monotonic()) < end_s:
            frame = Image.open(io.BytesIO(self._page.screenshot())).convert("RGB")
            if outlined and (box := outlined.bounding_box()):
                left, top = box["x"] - OUTLINE_PIXELS, box["y"] - OUTLINE_PIXELS
                corners = left, top, left + box["width"] + 2 * OUTLINE_PIXELS, top + box["height"] + 2 * OUTLINE_PIXELS
                ImageDraw.Draw(frame).rounded_rectangle(corners, 8, outline=OUTLINE_COLOUR, width=OUTLINE_PIXELS)
            self._frames.append(frame)
            self._times_s.append(now_s)
            time.sleep(max(0.0, now_s + FRAME_S - time.monotonic()))

    def record_until(self, element: Locator) -> None:
        """Record until the element is visible. Raises TimeoutError."""
        end_s = time.monotonic() + TIMEOUT_S
        while not element.is_visible():
            if time.monotonic() > end_s:
                raise TimeoutError(f"the page never showed {element}")
            self.record(FRAME_S)

    def press(self, name: str) -> None:
        button = self._page.get_by_role("button", name=name, exact=True)
        self.record(1.0, outlined=button)
        button.click()

    def to_gif(self) -> bytes:
        """Return the animation. All frames share one palette, so that a frame stores only the pixels that changed."""
        boxes = [(0, HEIGHT * number, WIDTH, HEIGHT * (number + 1)) for number in range(len(self._frames))]
        strip = Image.new("RGB", (WIDTH, HEIGHT * len(boxes)))
        for frame, box in zip(self._frames, boxes, strict=True):
            strip.paste(frame, box)
        first, *others = map(strip.quantize(COLOURS, Image.Quantize.MEDIANCUT).crop, boxes)
        durations_s = [*(later - earlier for earlier, later in pairwise(self._times_s)), LAST_FRAME_S]
        file = io.BytesIO()
        first.save(file, "GIF", save_all=True, append_images=others, duration=[1000 * s for s in durations_s], loop=0)
        return file.getvalue()


@contextmanager
def running_dashboard() -> Iterator[str]:
    """Start a temporary cluster and its dashboard, and yield the dashboard's URL."""
    with tempfile.TemporaryDirectory(prefix="tenfold-") as folder:
        cluster = "--dir", f"{folder}/.tenfold"
        try:
            up = *TENFOLD, "up", f"--nodes={NODES}", f"--shards={SHARDS}", *cluster
            subprocess.run(up, check=True, stdout=subprocess.DEVNULL)
            ui = *TENFOLD, "ui", "--no-open", *cluster
            with subprocess.Popen(ui, cwd=folder, stdout=subprocess.PIPE, text=True) as dashboard:
                try:
                    assert dashboard.stdout is not None
                    yield dashboard.stdout.readline().strip()
                finally:
                    dashboard.terminate()
        finally:
            subprocess.run([*TENFOLD, "down", "--purge", *cluster], check=False, stdout=subprocess.DEVNULL)


def find_busiest_leader(page: Page) -> str:
    cards = page.get_by_role("list", name="Nodes").inner_text()
    shards_led = {match[1]: int(match[2]) for match in re.finditer(r"(n\d+)\s+\S*\s*up\s+leads (\d+)", cards)}
    return max(shards_led, key=shards_led.__getitem__)


def film_failover(page: Page) -> Film:
    """Raises AssertionError unless the clients have lost nothing."""
    clients = page.get_by_role("region", name="Clients")
    page.get_by_role("button", name="Start clients", exact=True).click()
    expect(clients.locator("td[data-label=acknowledged]")).to_have_text([re.compile(r"^[1-9]")] * len(CORE_SERVICES))
    film = Film(page)
    film.record(2.0)
    leader = find_busiest_leader(page)
    film.press(f"Kill {leader}")
    film.record_until(page.locator(".health").get_by_text(f"{leader} is down"))
    film.record_until(clients.get_by_text("no request is waiting"))
    film.record(4.0)
    film.press("Stop clients")
    verdict = clients.get_by_label("Verdict")
    film.record_until(verdict)
    film.record(FRAME_S)
    expect(verdict).to_contain_text("verdict: ok")
    expect(clients.locator("td[data-label=lost]")).to_have_text(["0"] * len(CORE_SERVICES))
    return film


def main(path: Path = ANIMATION) -> None:
    chromium = shutil.which("chromium") or shutil.which("chromium-browser")
    if chromium is None:
        sys.exit("The recording needs `chromium` on the PATH.")
    expect.set_options(timeout=1000 * TIMEOUT_S)
    with running_dashboard() as url, sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=["--disable-gpu", "--disable-lcd-text"])
        page = browser.new_page(viewport={"width": WIDTH, "height": HEIGHT}, reduced_motion="reduce")
        page.goto(url)
        film = film_failover(page)
    gif = film.to_gif()
    if len(gif) >= BYTES_MAX:
        sys.exit(f"The animation has {len(gif):,} bytes, and must stay below {BYTES_MAX:,}. Record it again.")
    path.write_bytes(gif)
    print(f"Wrote {len(gif):,} bytes to {path}.")


if __name__ == "__main__":
    main()
