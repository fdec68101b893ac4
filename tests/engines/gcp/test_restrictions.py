"""Missing permissions, denials for deleted objects, organization policies and private endpoints."""

import base64
import json

import pytest

from tests.clients import is_done, rejection
from tests.engines.gcp.world import BACKUP, KEYS, NOTHING, ROLESET, ROOT, STATIC
from tests.support.fakes import data_of

LISTS = "GET .*(serviceAccounts|keys)$"


@pytest.mark.parametrize(
    "end", [lambda it: it.delete("gcp/roleset/a"), lambda it: it.write("gcp/roleset/a/rotate", {})]
)
def test_a_denial_ends_the_lease_of_an_account_that_the_mount_has_deleted(world, end):
    world.google.missing_status, world.google.denied = 403, LISTS
    world.create("roleset/a", ROLESET | KEYS)
    issued = world.vault.read("gcp/roleset/a/key")

    assert is_done(end(world.vault))

    assert is_done(world.revoke(issued))
    assert world.is_idle()


@pytest.mark.parametrize("denied", ["DELETE", "DELETE|GET", "DELETE|GET .*@"])
@pytest.mark.parametrize(("path", "fields"), [("roleset/a", ROLESET), ("static-account/a", STATIC)])
def test_a_missing_permission_keeps_the_lease(world, path, fields, denied):
    world.create(path, fields | KEYS)
    issued, world.google.denied = world.vault.read(f"gcp/{path}/key"), denied

    assert "403" in rejection(world.revoke(issued))
    world.vault.delete(f"gcp/{path}")
    assert "403" in rejection(world.revoke(issued))

    world.google.denied = ""
    assert world.is_idle()
    assert world.made() == NOTHING


@pytest.mark.parametrize("delete", [lambda it, email: it.pop(email), lambda it, email: it[email]["keys"].clear()])
def test_a_list_confirms_that_somebody_else_has_deleted_something(world, delete):
    world.google.missing_status = 403
    email = world.create("roleset/a", ROLESET | KEYS)
    issued = world.vault.read("gcp/roleset/a/key")

    delete(world.google.accounts, email)

    assert is_done(world.revoke(issued))
    assert is_done(world.vault.delete("gcp/roleset/a"))
    assert world.is_idle()


def test_the_removal_of_a_roleset_ends_if_a_resource_stays_denied(world):
    world.create("roleset/a", ROLESET)
    world.google.denied = "IamPolicy"

    assert world.vault.delete("gcp/roleset/a").warnings

    assert world.is_idle()
    assert world.made()[0] == []


def test_a_rotation_needs_only_to_create_and_delete_keys(world, caplog):
    world.google.denied, world.google.faults = "GET", [("keys:upload", (503, None))]
    rejection(world.vault.write("gcp/config/rotate-root", {}))

    rotated = data_of(world.vault.write("gcp/config/rotate-root", {}))

    assert world.keys(ROOT) == [rotated["private_key_id"]]
    assert world.is_idle()
    assert "key that nobody can use" in caplog.text


@pytest.mark.parametrize("constraint", ["iam.disableServiceAccountKeyUpload", "iam.serviceAccountKeyExpiryHours"])
def test_google_generates_the_keys_if_uploads_are_forbidden(world, constraint):
    world.google.constraints = {constraint}

    rotated = data_of(world.vault.write("gcp/config/rotate-root", {}))
    email = world.create("roleset/a", ROLESET)
    world.create("static-account/a", STATIC | KEYS)
    issued = world.vault.write("gcp/static-account/a/key", {"key_type": "TYPE_PKCS12_FILE"})

    assert world.is_idle()
    assert (world.keys(ROOT), len(world.keys(BACKUP))) == ([rotated["private_key_id"]], 1)
    assert world.token_owner("roleset/a/token")[0] == email
    assert is_done(world.revoke(issued))
    assert world.keys(BACKUP) == []


def test_no_key_is_deleted_on_suspicion_after_a_lost_response(world, caplog):
    world.create("static-account/a", STATIC | KEYS)
    world.google.constraints = {"iam.disableServiceAccountKeyUpload"}
    world.google.faults = [("POST .*/keys$", (503, None))]

    rejection(world.vault.read("gcp/static-account/a/key"))
    theirs = json.loads(world.google.key_file(BACKUP))["private_key_id"]

    assert world.is_idle()
    assert world.keys(BACKUP) == [theirs]
    assert "key that nobody can use" in caplog.text


def test_a_private_token_address_is_neither_the_audience_nor_in_key_files(world):
    world.vault.write("gcp/config", {"custom_endpoint": {"oauth2": f"{world.google.address}/oauth2"}})
    world.create("static-account/a", STATIC | KEYS)  # The mock checks the audience.

    file = json.loads(base64.b64decode(world.vault.data("gcp/static-account/a/key")["private_key_data"]))

    assert file["token_uri"] == "https://oauth2.googleapis.com/token"
