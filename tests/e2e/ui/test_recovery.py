"""Recovery in a browser, through a standby."""

import pytest
from playwright.sync_api import expect

from tests.e2e.ui.browser import confirm, faults_of, sign_in
from tests.support.harness import wait_until
from tests.support.ui import running_site


@pytest.mark.ui
@pytest.mark.timeout(300)
def test_a_person_picks_a_time_and_recovers_a_secret_a_folder_and_a_mount(new_page, bucket, tmp_path):
    with running_site(tmp_path, 2) as site:
        site.write("secret/data/team/db", data={"password": "before"})
        site.write("sys/mounts/transit", type="transit")
        site.write("transit/keys/orders")
        site.write("sys/storage/raft/snapshot-auto/config/main", **bucket.config())

        def newest_second():
            site.write("secret/data/traffic", data={})
            return (site.read("sys/storage/raft/snapshot-auto/status/main")["newest_time"] or "")[:19]

        first = wait_until(newest_second, "a base is stored")
        wait_until(lambda: newest_second() > first, "the archive covers a whole second")
        time = newest_second()
        site.api("DELETE", "secret/metadata/team/db")
        site.api("DELETE", "sys/mounts/transit")
        page, address = new_page(timezone_id="Asia/Tokyo"), site.cluster.nodes[1].address
        sign_in(page, address, site.root_token)

        def shows(text):
            expect(page.get_by_text(text).first).to_be_visible()
            assert faults_of(page) == []

        page.get_by_role("link", name="Recovery").click()
        shows("It covers")
        page.get_by_label("Time, in UTC").fill(time.removesuffix(":00"))
        page.get_by_role("button", name="Browse this time").click()
        shows("Disabled today")
        past = page.url
        page.get_by_role("link", name="transit/").click()
        shows("orders")
        confirm(page, "Recover mount")
        shows("The mount transit/ is recovered")
        page.goto(past + "secret/team/db")
        page.get_by_role("button", name="Reveal password").click()
        shows("before")
        confirm(page, "Recover secret")
        shows("The secret is recovered")
        page.goto(past + "secret/team/")
        confirm(page, "Recover folder")
        shows("The folder is recovered")
        assert site.read("secret/data/team/db")["data"] == {"password": "before"}

        bucket.on("PUT", lambda _: (403, ""))
        site.write("secret/data/traffic", data={})
        wait_until(lambda: site.read("sys/storage/raft/members")["archives"][0]["state"] == "failing", "it fails", 60)
        page.goto(f"{address}/ui/sys/cluster")
        shows("The archive main is failing")
