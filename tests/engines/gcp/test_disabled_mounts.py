"""A disabled mount finishes its removals."""

from tests.clients import rejection
from tests.engines.gcp.world import BACKUP, NOTHING, ROLESET, STATIC

DENIED = (403, {"error": {"message": "Permission denied"}})


def test_the_removal_of_an_account_goes_on(world):
    world.create("roleset/a", ROLESET)
    world.google.faults = [("setIamPolicy", DENIED)]
    world.vault.delete("gcp/roleset/a")
    assert world.made() != NOTHING

    world.vault.delete("sys/mounts/gcp")

    world.wait(11, 31)
    assert world.made() == NOTHING


def test_a_key_whose_response_was_lost_is_removed(world):
    world.google.faults = [("keys:upload", (200, b"<html>"), "after its effect")]
    rejection(world.vault.write("gcp/static-account/a", STATIC))
    assert world.keys(BACKUP)

    world.vault.delete("sys/mounts/gcp")

    world.wait(31, 61, 121)
    assert not world.keys(BACKUP)
