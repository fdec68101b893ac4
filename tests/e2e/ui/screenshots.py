"""Regenerates the pictures of the manual from a cluster of three nodes with sample data: `make screenshots`."""

import tempfile
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import expect

from tests.e2e.ui.browser import DESKTOP, chromium, pick
from tests.support.approvals import guarded_rule
from tests.support.ui import running_site

PICTURES = Path(__file__).parents[3] / "docs" / "tutorials" / "pictures"
PASSWORD = "sample-password"
SECRETS = {
    "shop/orders-db": {"host": "orders.db.example.com", "username": "orders", "password": PASSWORD, "port": 5432},
    "shop/payments": {"api_key": PASSWORD, "webhook_secret": PASSWORD},
    "shop/staging/orders-db": {"username": "orders", "password": PASSWORD},
    "platform/registry": {"username": "ci", "password": PASSWORD},
    "platform/smtp": {"username": "orders-mail", "password": PASSWORD},
}
POLICIES = {
    "admin": 'path "*" {\n  capabilities = ["create", "read", "update", "patch", "delete", "list", "sudo"]\n}\n',
    "shop": 'path "secret/data/shop/*" {\n  capabilities = ["read"]\n}\n\n'
    'path "secret/metadata/shop/*" {\n  capabilities = ["list"]\n}\n',
}
FAULTY_POLICY = (
    '# The CLI hides "data/", and a policy needs it.\npath "secret/shop/*" {\n  capabilities = ["read"]\n}\n'
)


def main():
    PICTURES.mkdir(exist_ok=True)
    with sample_site() as site, chromium() as browser:
        page = browser.new_page(viewport=DESKTOP, color_scheme="light")
        page.on("dialog", lambda question: question.accept())  # before leaving a changed form
        page.goto(f"{site.address}/ui/sys/login?with=userpass")
        page.get_by_label("Username").fill("operator")
        page.get_by_label("Password").fill(PASSWORD)
        page.get_by_label("Password").press("Enter")
        page.wait_for_url(f"{site.address}/ui/")
        for arrange in (secret, search, policy, team, approvals, recovery, cluster):
            arrange(page, site)
            page.screenshot(path=PICTURES / f"{arrange.__name__}.png", animations="disabled")


def secret(page, site):
    page.goto(f"{site.address}/ui/secret/data/shop/orders-db")
    page.get_by_role("button", name="Reveal host").click()
    expect(page.get_by_text("orders.db.example.com")).to_be_visible()
    page.get_by_text("Command line and API").click()


def search(page, site):
    page.goto(f"{site.address}/ui/sys/search?query=orders")


def policy(page, site):
    page.goto(f"{site.address}/ui/sys/policies/acl/shop?view=edit")
    page.locator("textarea").fill(FAULTY_POLICY + "\n" + POLICIES["shop"].partition("\n\n")[2])
    expect(page.get_by_text("Line 2").first).to_be_visible()


def team(page, site):
    for name in ("ada", "grace", "linus"):
        log_in(site, name)
    page.goto(f"{site.address}/ui/sys/guides/team")
    page.get_by_label("Name", exact=True).fill("payments")
    pick(page, "Members", "grace")


def approvals(page, site):
    site.write("identity/group/name/leads", member_entity_ids=[log_in(site, "operator", "admin")["entity_id"]])
    site.write("sys/policies/acl/on-call", policy=guarded_rule("secret/data/shop/*"))
    site.api("GET", "secret/data/shop/payments", token=log_in(site, "grace", "on-call")["client_token"])
    page.goto(f"{site.address}/ui/sys/control-group/requests/")


def log_in(site, name, *policies):
    site.write(f"auth/userpass/users/{name}", password=PASSWORD, token_policies=policies)
    return site.write(f"auth/userpass/login/{name}", password=PASSWORD)["auth"]


def recovery(page, site):
    page.goto(f"{site.address}/ui/sys/recovery")
    page.get_by_label("Time", exact=True).clear()
    page.get_by_role("button", name="Browse this time").click()
    expect(page.get_by_text("This is the past")).to_be_visible()
    site.api("DELETE", "sys/mounts/transit")
    page.reload()


def cluster(page, site):
    page.emulate_media(color_scheme="dark")
    page.goto(f"{site.address}/ui/sys/cluster")
    for second in range(45):  # traffic for the charts
        for _ in range(20 + second * 7 % 30):
            site.read("secret/data/shop/payments")
        page.wait_for_timeout(1000)


@contextmanager
def sample_site():
    with tempfile.TemporaryDirectory() as directory:
        snapshots = f'snapshots {{\n allowed_paths = ["{directory}"]\n}}'
        with running_site(Path(directory), 3, f'cluster_name = "production"\n{snapshots}') as site:
            site.write("sys/audit/file", type="file", options={"file_path": f"{directory}/audit.log"})
            fill(site)
            archive = {"storage_type": "local", "path_prefix": f"{directory}/archive", "interval": "1h"}
            site.write("sys/storage/raft/snapshot-auto/config/main", **archive)
            yield site


def fill(site):
    for path, data in SECRETS.items():
        site.write(f"secret/data/{path}", data=data)
    site.write("secret/data/shop/orders-db", data=SECRETS["shop/orders-db"] | {"password": PASSWORD[::-1]})
    site.write("secret/metadata/shop/orders-db", custom_metadata={"owner": "shop-team"})
    site.write("secret/metadata/platform/smtp", custom_metadata={"used-by": "orders"})
    for name, text in POLICIES.items():
        site.write(f"sys/policies/acl/{name}", policy=text)
    for kind in ("database", "pki", "transit"):
        site.write(f"sys/mounts/{kind}", type=kind)
    site.write("sys/auth/userpass", type="userpass", config={"listing_visibility": "unauth"})
    site.write("auth/userpass/users/operator", password=PASSWORD, token_policies=["admin"])


if __name__ == "__main__":
    main()
