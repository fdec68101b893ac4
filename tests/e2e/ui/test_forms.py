"""What scripts add to every form: pickers, the question before leaving, and modal dialogs."""

import pytest
from playwright.sync_api import expect

from tests.e2e.ui.browser import faults_of

pytestmark = pytest.mark.ui


def questions_of(page):
    """Return a list that collects the browser's questions, which are all declined."""
    asked = []
    page.on("dialog", lambda dialog: (asked.append(dialog.type), dialog.dismiss()))
    return asked


def try_to_leave(page):
    with page.expect_event("dialog"):
        page.get_by_role("link", name="Cluster", exact=True).click(no_wait_after=True)


def test_a_group_is_created_with_pickers(site, page):
    policy, user, group = site.name("pick,ed"), site.name("dev"), site.name("team")
    site.write(f"sys/policies/acl/{policy}", policy="# none")
    accessor = site.read(f"sys/auth/{site.auth('userpass')}")["accessor"]
    entity = site.write("identity/entity-alias", name=user, mount_accessor=accessor)["data"]["canonical_id"]
    page.goto(f"{site.address}/ui/identity/group/id/?view=new")
    asked = questions_of(page)

    page.get_by_label("Name", exact=True).fill(group)
    page.get_by_label("Policies", exact=True).fill("default\npick")
    page.keyboard.press("Tab")
    page.keyboard.press("Space")
    page.get_by_role("checkbox", name="default", exact=True).uncheck()
    page.get_by_role("checkbox", name=f"{user} (").check()
    assert faults_of(page) == []
    page.get_by_role("button", name="Create").click()

    expect(page.get_by_text("Created the group")).to_be_visible()
    saved = site.read(f"identity/group/name/{group}")
    assert (saved["policies"], saved["member_entity_ids"], asked) == ([policy], [entity], [])


def test_leaving_a_checked_policy_asks_first(site, page):
    page.goto(f"{site.address}/ui/sys/policies/acl/?view=new")
    asked = questions_of(page)
    page.get_by_label("Rules").fill("path {")
    expect(page.locator("#findings [data-kind=error]")).to_be_visible()

    try_to_leave(page)

    assert (asked, page.get_by_label("Rules").input_value()) == (["beforeunload"], "path {")


def test_leaving_a_rejected_form_asks_first(site, page):
    page.goto(f"{site.address}/ui/auth/token/create")
    asked = questions_of(page)
    page.get_by_label("TTL", exact=True).fill("soon")
    page.get_by_role("button", name="Create").click()
    expect(page.get_by_role("alert")).to_be_visible()

    try_to_leave(page)

    assert asked == ["beforeunload"]


@pytest.mark.parametrize("key", ["Tab", "Shift+Tab"])
def test_the_focus_stays_in_a_dialog_and_returns_to_its_button(site, page, key):
    site.write(path := f"auth/token/roles/{site.name('role')}")
    page.goto(f"{site.address}/ui/{path}")
    page.get_by_role("button", name="Delete").click()

    for name in ("Delete", "Cancel") * 2:
        page.keyboard.press(key)
        expect(page.get_by_role("dialog").get_by_role("button", name=name)).to_be_focused()
    page.keyboard.press("Escape")

    expect(page.get_by_role("button", name="Delete")).to_be_focused()
