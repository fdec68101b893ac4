"""The metadata of a secret says who has changed it."""

from conclave.engines.kv.authors import AUTHORS_MAX, Author, with_author
from tests.clients import auth_of, client

WRITER = 'path "secret/*" { capabilities = ["create", "update", "patch", "delete"] }'


def test_versions_name_who_created_and_deleted_them() -> None:
    with client() as vault:
        vault.write("sys/policies/acl/x", {"policy": WRITER})
        vault.write("sys/auth/up", {"type": "userpass"})
        vault.write("auth/up/users/bob", {"password": "pw", "policies": "x"})
        bob = auth_of(vault.write("auth/up/login/bob", {"password": "pw"}, token=""))
        plain = vault.new_token(policies=["x"]).client_token

        vault.write("secret/data/a", {"data": {}}, token=bob.client_token)
        vault.patch("secret/data/a", {"data": {}}, token=plain)
        vault.delete("secret/data/a", token=bob.client_token)

        metadata = vault.data("secret/metadata/a")
        as_bob = {"actor": "up-bob", "client_id": bob.entity_id, "entity_id": bob.entity_id}
        as_plain = {"actor": "token", "client_id": "npvwMAsSjWFiWBIStTc/f28PoZM5jsIn1UFw+kXvQGc="}  # Vault's id
        assert [(each["created_by"], each["deleted_by"]) for each in metadata["versions"].values()] == [
            (as_bob | {"operation": "create"}, None),
            (as_plain | {"operation": "patch"}, as_bob | {"operation": "delete"}),
        ]
        assert metadata["last_updated_by"] == as_bob | {"operation": "delete"}

        vault.write("secret/undelete/a", {"versions": [2]})

        restored = vault.data("secret/metadata/a")["versions"]["2"]
        assert (restored["created_by"]["operation"], restored["deleted_by"]) == ("patch", None)


def test_the_table_keeps_only_authors_that_are_used_and_has_a_limit() -> None:
    full = {number: Author(str(number), "update") for number in range(1, AUTHORS_MAX + 1)}
    new = Author("new", "update")

    assert with_author(full, full[3], set) == (full, 3)
    assert with_author(full, new, lambda: {2}) == ({2: full[2], AUTHORS_MAX + 1: new}, AUTHORS_MAX + 1)
    assert list(with_author(full, new, full.keys)[0]) == list(range(2, AUTHORS_MAX + 2))
