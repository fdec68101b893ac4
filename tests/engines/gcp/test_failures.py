"""Nothing stays at Google without a record, whichever call fails and whenever the leader changes."""

import asyncio
import threading

import msgspec
import pytest

from conclave.sdk import Operation
from conclave.sdk.root_credentials.credential import UNPROVEN
from tests.clients import rejection
from tests.engines.gcp.world import BACKUP, KEYS, NOTHING, ROLESET, ROOT, SHOP, STATIC, bindings
from tests.sdk.test_root_credentials import older_version
from tests.support.fakes import data_of

NONSENSE = (200, b"<html>")
DENIED = (403, {"error": {"message": "Permission denied"}})


def lose(world, call):
    """Let the next such call have its effect, but lose its response."""
    world.google.faults.append((call, NONSENSE, "after its effect"))


@pytest.mark.parametrize(
    ("path", "fields", "call"),
    [
        ("roleset/a", ROLESET, "serviceAccounts$"),
        ("roleset/a", ROLESET, "setIamPolicy"),
        ("roleset/a", ROLESET, "keys:upload"),
        ("static-account/a", STATIC, "setIamPolicy"),
        ("static-account/a", STATIC, "keys:upload"),
    ],
)
def test_a_write_whose_response_is_lost_leaves_nothing(world, path, fields, call):
    lose(world, call)

    assert rejection(world.vault.write(f"gcp/{path}", fields)).startswith("Unavailable")

    assert world.google.faults == []
    world.wait(31)
    assert world.made() == NOTHING


def test_a_lost_key_is_removed_when_it_shows_and_other_keys_stay(world):
    world.create("static-account/a", STATIC | KEYS)
    data_of(world.vault.read("gcp/static-account/a/key"))
    world.google.key_file(BACKUP)
    others, world.google.lag_seconds = world.keys(BACKUP), 600
    lose(world, "keys:upload")

    rejection(world.vault.read("gcp/static-account/a/key"))

    world.wait(31)
    assert len(world.keys(BACKUP)) == 3
    world.google.settle()
    world.wait(600)
    assert world.keys(BACKUP) == others


def test_the_next_leader_removes_what_an_interrupted_request_has_made(world):
    arrived, released = threading.Event(), threading.Event()

    def hold():
        arrived.set()
        released.wait(30)

    world.google.faults = [("keys:upload", hold)]

    async def interrupt():
        request = asyncio.ensure_future(world.vault.fake.ask(Operation.UPDATE, "gcp/roleset/a", ROLESET))
        await asyncio.to_thread(arrived.wait, 30)
        assert data_of(await world.vault.fake.read("gcp/config"))["ttl"] == 0  # Other requests do not wait.
        world.vault.fake.restart_work("jobs of engines")  # as a new leader does: from the state alone
        released.set()
        return await request

    rejection(world.vault.run(interrupt()))

    assert world.made()[0]
    world.wait(601)
    assert world.made() == NOTHING


def test_an_account_that_shows_too_late_is_removed(world):
    world.google.lag_seconds = 300

    assert "may need a minute" in rejection(world.vault.write("gcp/roleset/a", ROLESET))

    world.wait(1)
    assert world.made() != NOTHING
    world.wait(601)
    assert world.made() == NOTHING


def test_a_rejected_change_keeps_the_old_account(world):
    email = world.create("roleset/a", ROLESET | KEYS)
    before = world.made()

    assert "not supported" in rejection(world.vault.write("gcp/roleset/a", {"bindings": bindings("roles/unknown")}))

    world.wait(1)
    assert world.made() == before
    assert world.vault.data("gcp/roleset/a")["service_account_email"] == email


def test_a_failed_write_leaves_the_roles_that_the_account_had(world):
    world.google.policies[SHOP]["bindings"] = [{"role": "roles/a", "members": [f"serviceAccount:{BACKUP}"]}]
    world.google.denied = "keys:upload"

    rejection(world.vault.write("gcp/static-account/a", STATIC | {"bindings": bindings("roles/a", "roles/b")}))

    world.wait(31)
    assert world.google.roles(SHOP, BACKUP) == {"roles/a"}


def test_a_deletion_goes_on_after_google_has_failed(world):
    world.create("roleset/a", ROLESET | KEYS)
    data_of(world.vault.read("gcp/roleset/a/key"))
    world.google.faults = [("setIamPolicy", DENIED)]

    assert "removed from Google later" in world.vault.delete("gcp/roleset/a").warnings[0]

    assert world.made()[0] == []
    world.wait(11)
    assert world.made() == NOTHING
    data_of(world.vault.write("sys/leases/revoke-prefix/gcp", {"sync": True}))


def test_throttled_calls_are_repeated(world):
    calls = ("/token", "serviceAccounts$", "getIamPolicy", "setIamPolicy", "keys:upload")
    world.google.faults = [(call, (429, None)) for call in calls] + [("serviceAccounts$", (503, None), "after")]

    email = world.create("roleset/a", ROLESET)

    assert (world.made()[:2], world.google.faults) == (([email], 1), [])


def test_the_old_root_key_is_used_until_google_accepts_the_new_one(world):
    (old,), world.google.lag_seconds = world.keys(ROOT), 600

    rotated = world.vault.write("gcp/config/rotate-root", {})

    new = data_of(rotated)["private_key_id"]
    assert (world.keys(ROOT), len(rotated.warnings)) == ([old, new], 1)
    world.create("static-account/a", STATIC | KEYS)
    assert "not deleted yet" in rejection(world.vault.write("gcp/config/rotate-root", {}))
    world.google.settle()
    world.wait(11, 120)
    assert world.keys(ROOT) == [new]
    newest = data_of(world.vault.write("gcp/config/rotate-root", {}))["private_key_id"]
    assert world.keys(ROOT) == [newest]


def test_a_root_key_that_the_mount_does_not_have_is_removed(world):
    before = world.keys(ROOT)
    lose(world, "keys:upload")
    rejection(world.vault.write("gcp/config/rotate-root", {}))
    world.wait(31)
    assert world.keys(ROOT) == before

    data_of(world.vault.write("gcp/config/rotate-root", {}))
    world.vault.write("gcp/config", {"credentials": world.google.key_file(BACKUP)})

    world.wait(1)
    assert world.keys(ROOT) == []


@pytest.mark.parametrize("denied", ["setIamPolicy", "keys:upload"])
def test_a_rollback_leaves_a_role_that_somebody_grants_afterwards(world, denied):
    world.google.denied = denied
    rejection(world.vault.write("gcp/static-account/a", STATIC))
    world.wait(1)
    assert world.made() == NOTHING

    world.google.denied = ""
    grant_by_hand(world)

    world.wait(120, 601)
    assert world.google.roles(SHOP, BACKUP) == {"roles/viewer"}


def test_a_rollback_leaves_a_role_that_somebody_has_granted_during_the_request(world):
    world.google.denied, world.google.faults = "keys:upload", [("setIamPolicy", lambda: grant_by_hand(world))]

    rejection(world.vault.write("gcp/static-account/a", STATIC))

    world.wait(120, 601)
    assert world.google.roles(SHOP, BACKUP) == {"roles/viewer"}


def grant_by_hand(world):
    binding = {"role": "roles/viewer", "members": [f"serviceAccount:{BACKUP}"]}
    world.google.policies[SHOP] = {"etag": "theirs", "bindings": [binding]}


def test_the_draft_of_an_older_release_is_removed(world, monkeypatch):
    email = world.google.add_account("vaulta-0000000001")

    def store_draft(step, *_):
        step.storage.put("draft/a", b"cleanup/old")
        step.storage.put("cleanup/old", msgspec.msgpack.encode([email, {SHOP: ["roles/a"]}, "shop", 1, 0, "draft/a"]))
        step.schedule("cleanup/old", step.now_ns + 10**9, target="google", is_cleanup=True)
        return []

    monkeypatch.setattr("conclave.engines.gcp.accounts.replace", store_draft)
    data_of(world.vault.delete("gcp/roleset/a"))

    world.wait(2)

    assert world.made() == NOTHING


def test_a_credential_that_an_older_version_has_rotated_stays(world):
    first = {"credentials": world.google.key_file(ROOT)}
    world.vault.write("gcp/config", first)
    with older_version():
        data_of(world.vault.write("gcp/config/rotate-root", {}))

    assert rejection(world.vault.write("gcp/config", first)).endswith(UNPROVEN)
