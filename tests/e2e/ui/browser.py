"""Chromium through Playwright, and the checks that every page must pass."""

import os
from contextlib import contextmanager
from unittest.mock import patch

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect, sync_playwright

from tests.support.programs import program

WAIT_MILLISECONDS_MAX = 30_000
DESKTOP, PHONE = {"width": 1280, "height": 800}, {"width": 390, "height": 800}


@contextmanager
def chromium():
    """Yield the system's Chromium, which contacts no other host by itself."""
    expect.set_options(timeout=WAIT_MILLISECONDS_MAX)
    arguments = ["--disable-background-networking", "--disable-component-update", "--no-proxy-server"]
    with patch.dict(os.environ, LD_PRELOAD=str(program("libatomic.so.1"))):  # A minimal Debian lacks it.
        playwright = sync_playwright().start()
    try:
        with playwright.chromium.launch(executable_path=program("chromium"), args=arguments) as browser:
            yield browser
    finally:
        playwright.stop()


def sign_in(page, address, token):
    page.goto(f"{address}/ui/sys/login?with=token")
    page.get_by_label("Token", exact=True).fill(token)
    page.get_by_label("Token", exact=True).press("Enter")
    page.wait_for_url(f"{address}/ui/")


def confirm(page, label):
    """Press a destructive button, and confirm; return the question and its consequences."""
    page.get_by_role("button", name=label, exact=True).first.click()
    dialog = page.get_by_role("dialog")
    text = dialog.inner_text()
    for field in dialog.locator(".field:has([name=confirmation])").all():
        field.locator("input").fill(field.locator("code").inner_text())
    dialog.get_by_role("button", name=label, exact=True).click()
    return text


def pick(page, label, text):
    """Search in a picker, and choose the first match."""
    page.get_by_role("combobox", name=label, exact=True).fill(text)
    page.get_by_role("listbox").get_by_role("option", name=text).first.click()


def faults_of(page):
    """Return serious faults of accessibility in both colour schemes, and sideways scrolling on a phone."""
    faults = []
    for scheme in ("dark", "light"):
        page.emulate_media(color_scheme=scheme)
        violations = Axe().run(page).response["violations"]
        faults += [
            f"{scheme}: {each['id']} at {each['nodes'][0]['target']}"
            for each in violations
            if each["impact"] in ("serious", "critical")
        ]
    page.set_viewport_size(PHONE)
    faults += ["sideways scrolling"] * page.evaluate(f"document.documentElement.scrollWidth > {PHONE['width']}")
    page.set_viewport_size(DESKTOP)
    return faults + ["not one main heading"] * (page.locator("h1").count() != 1)
