from contextlib import suppress

import pytest
from playwright.sync_api import Error

from tests.e2e.ui.browser import DESKTOP, WAIT_MILLISECONDS_MAX, chromium, sign_in
from tests.support.ui import running_site


@pytest.fixture(scope="session")
def site(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("ui")) as running:
        yield running


@pytest.fixture(scope="module")  # while Playwright runs, no other test of this process can start an event loop
def browser():
    with chromium() as started:
        yield started


@pytest.fixture
def new_page(browser):
    """Return a function that opens a page with cookies of its own. An error in a script fails the test."""
    contexts, errors = [], []

    def opened(**options):
        contexts.append(
            browser.new_context(viewport=DESKTOP, permissions=["clipboard-read", "clipboard-write"], **options)
        )
        contexts[-1].set_default_timeout(WAIT_MILLISECONDS_MAX)
        page = contexts[-1].new_page()
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("console", lambda message: "Content Security Policy" in message.text and errors.append(message.text))
        return page

    yield opened
    found = list(errors)
    for context in contexts:
        for page in context.pages:  # Closing has no time limit, and can hang while a page is loading.
            with suppress(Error):
                page.goto("about:blank", timeout=2000)
        context.close()
    assert not found


@pytest.fixture
def page(site, new_page):
    """Return a page that is signed in with the root token."""
    opened = new_page()
    sign_in(opened, site.address, site.root_token)
    return opened
