"""`python -m docs.generate.comparison_pictures` runs the commands of the tutorial on settings, and takes its pictures.

Each `sh` block that a picture follows is run as it is written, in an empty directory. The picture is the top of the
page that it leaves. This needs Chromium, about ten minutes, and an idle host for the last picture.
"""

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from PIL import Image
from playwright.sync_api import sync_playwright

TUTORIAL = Path(__file__).resolve().parents[1] / "tutorials/choose-a-setting.md"
BLOCK_AND_PICTURE = re.compile(r"```sh\n([^`]*)```\n\n!\[[^]]*\]\(([^)]*)\)")
WIDTH = 1000
COLOURS = 64


def photograph(report: Path, picture: Path) -> None:
    """Save the heading of a page and its first section."""
    chromium = shutil.which("chromium") or shutil.which("chromium-browser")
    if chromium is None:
        sys.exit("The pictures need `chromium` on the PATH.")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=["--disable-gpu", "--disable-lcd-text"])
        page = browser.new_page(viewport={"width": WIDTH, "height": WIDTH})
        page.goto(report.resolve().as_uri())
        box = page.locator("section").first.bounding_box()
        assert box is not None
        page.screenshot(path=picture, full_page=True, clip={**box, "y": 0, "height": box["y"] + box["height"]})
    Image.open(picture).convert("RGB").quantize(COLOURS, Image.Quantize.FASTOCTREE).save(picture, optimize=True)


def main() -> None:
    for commands, picture in BLOCK_AND_PICTURE.findall(TUTORIAL.read_text()):
        with tempfile.TemporaryDirectory() as directory:
            define_tenfold = 'python="$1"; tenfold() { "$python" -m tenfold "$@"; }\n'
            subprocess.run(["sh", "-ec", define_tenfold + commands, "sh", sys.executable], cwd=directory, check=True)
            pages = [*Path(directory).rglob("comparison.html"), *Path(directory).rglob("report.html")]
            photograph(pages[0], TUTORIAL.parent / picture)


if __name__ == "__main__":
    main()
