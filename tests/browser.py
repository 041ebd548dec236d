"""Fixtures that drive headless Chromium through Playwright. A test module imports `browser` and `page` from here.

Playwright's synchronous API runs an event loop of its own, so a module that uses these fixtures has no async tests.
"""

import shutil

import pytest
from playwright.sync_api import expect, sync_playwright

TIMEOUT_MS = 60_000
OFFLINE_FLAGS = (
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-gpu",
    "--disable-quic",
    "--disable-sync",
    "--no-first-run",
)


@pytest.fixture(scope="module")
def browser():
    executable = shutil.which("chromium") or shutil.which("chromium-browser")
    if executable is None:
        pytest.skip("this test needs `chromium` on the PATH")
    expect.set_options(timeout=TIMEOUT_MS)
    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=executable, args=OFFLINE_FLAGS)
        yield chromium
        chromium.close()


@pytest.fixture
def page(browser):
    """A page of laptop size. The test fails if a script raises, opens a dialog or violates the page's policy."""
    problems = []

    def record_dialog(dialog):
        problems.append(f"a dialog opened: {dialog.message}")
        dialog.dismiss()

    def record_violation(message):
        if "Content Security Policy" in message.text:
            problems.append(message.text)

    context = browser.new_context(viewport={"width": 1280, "height": 800})
    context.set_default_timeout(TIMEOUT_MS)
    opened = context.new_page()
    opened.on("pageerror", lambda error: problems.append(f"a script failed: {error}"))
    opened.on("dialog", record_dialog)
    opened.on("console", record_violation)
    yield opened
    context.close()
    assert not problems
