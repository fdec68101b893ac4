"""Each login and renewal sets the external groups of its mount anew. The expected results are those of Vault 2.0."""

from collections.abc import Iterator
from typing import Annotated

import pytest
from msgspec import Meta, Struct, structs

from conclave.core.state.view import AREA_TOKENS
from conclave.core.tokens.store import Tokens
from conclave.sdk.engine import Auth, Context, Engine, IssuedToken, Login, Response, TokenParameters, operation
from tests.clients import Client, auth_of, client, is_done
from tests.engines.identity.company import code_at, request_id
from tests.support.fakes import data_of


class Claims(Struct):
    groups: Annotated[list[str] | None, Meta(description="As reported.")] = None
    name: Annotated[str, Meta(description="The user.")] = "ann"


class Reporting(Engine):
    """A method that reports groups at a login only."""

    type = "reporting"

    @operation("login", update=Claims, authenticated=False)
    def login(self, ctx: Context, body: Claims) -> Response:
        del ctx
        return Response(login=Login(body.name, body.name, TokenParameters(), groups=body.groups))

    def renewal(self, ctx: Context, token: IssuedToken) -> TokenParameters:
        del ctx, token
        return TokenParameters()


class Company:
    """The mounts `one` and `two`, the external groups `first` and `second`, and the alias `adm` of `first` at `one`."""

    def __init__(self, vault: Client) -> None:
        self.vault = vault
        vault.fake.pipeline.methods["reporting"] = Reporting()
        entity_id = data_of(vault.write("identity/entity"))["id"]
        for mount in ("two", "one"):
            vault.write(f"sys/auth/{mount}", {"type": "reporting"})
            self.accessor = vault.data(f"sys/auth/{mount}")["accessor"]
            vault.write(
                "identity/entity-alias", {"name": "ann", "mount_accessor": self.accessor, "canonical_id": entity_id}
            )
        for name in ("first", "second"):
            vault.write(f"identity/group/name/{name}", {"type": "external", "policies": [name]})
        self.name("first", "adm")

    def name(self, group: str, name: str) -> None:
        """Create or rename a group's alias."""
        shown = self.vault.data(f"identity/group/name/{group}")
        fields = {"name": name, "mount_accessor": self.accessor, "canonical_id": shown["id"]}
        self.vault.fake.clock.advance(1)
        data_of(self.vault.write("identity/group-alias", fields | {"id": shown["alias"].get("id", "")}))

    def delete_alias(self) -> None:
        self.vault.delete(f"identity/group-alias/id/{self.vault.keys('identity/group-alias/id')[0]}")

    def login(self, groups: list[str] | None, mount: str = "one", name: str = "ann") -> Auth:
        return auth_of(self.vault.write(f"auth/{mount}/login", {"groups": groups, "name": name}, token=""))

    def merge(self, source: Auth, target: Auth, *, keeping: Auth) -> None:
        """Merge the entities of two logins, and keep the aliases of one."""
        kept = [alias["id"] for alias in self.vault.data(f"identity/entity/id/{keeping.entity_id}")["aliases"]]
        fields = {"from_entity_ids": source.entity_id, "to_entity_id": target.entity_id}
        assert is_done(self.vault.write("identity/entity/merge", fields | {"conflicting_alias_ids_to_keep": kept}))

    def renew(self, auth: Auth) -> list[str]:
        """Return the policies that a token has from groups after its renewal."""
        return auth_of(self.vault.write("auth/token/renew-self", token=auth.client_token)).identity_policies or []

    def forget_names(self, auth: Auth) -> None:
        """Let a token's record look like that of an older program."""
        view = self.vault.fake.view()
        storage = view.area(AREA_TOKENS)
        record = Tokens(view).find_unchecked(auth.client_token)
        assert record is not None
        storage.put(record.name, structs.replace(record, groups=None))
        self.vault.commit(view)


@pytest.fixture
def company() -> Iterator[Company]:
    with client() as vault:
        yield Company(vault)


@pytest.mark.parametrize("groups", [None, [], ["other"]])
def test_a_login_without_a_group_ends_the_membership_at_its_own_mount_only(
    company: Company, groups: list[str] | None
) -> None:
    company.login(["adm"])

    assert company.login(groups, "two").identity_policies == ["first"]
    assert not company.login(groups).identity_policies


def test_a_lookup_shows_the_policies_of_groups_with_vaults_fields(company: Company) -> None:
    shown = company.vault.data("auth/token/lookup-self", token=company.login(["adm"]).client_token)

    assert (shown["identity_policies"], shown["external_namespace_policies"]) == (["first"], {})


def test_a_login_at_any_mount_leaves_a_group_without_an_alias(company: Company) -> None:
    company.login(["adm"])
    company.delete_alias()

    assert not company.login(None, "two").identity_policies


@pytest.mark.parametrize("mount", ["one", "two"])
def test_a_renewal_at_any_mount_leaves_a_group_without_an_alias(company: Company, mount: str) -> None:
    company.login(["adm"])
    auth = company.login(["adm"], mount)
    assert company.renew(auth) == ["first"]

    company.delete_alias()

    assert company.renew(auth) == []


def test_a_renewal_compares_the_names_of_its_login_with_the_present_aliases(company: Company) -> None:
    company.vault.write("sys/auth/one/tune", {"options": {"names_ignore_case": "true"}})
    auth = company.login(["adm"])

    company.name("first", "ADM")
    assert company.renew(auth) == ["first"]
    company.name("first", "other")
    company.name("second", "adm")
    assert company.renew(auth) == ["second"]
    company.name("second", "another")
    assert company.renew(auth) == []


def test_a_name_without_an_alias_at_the_login_gives_nothing_at_a_renewal(company: Company) -> None:
    auth = company.login(["adm", "late"])

    company.name("second", "late")

    assert company.renew(auth) == ["first"]


def test_each_token_is_renewed_with_the_groups_of_its_own_login(company: Company) -> None:
    with_group, without = company.login(["adm"]), company.login(None)

    assert [company.renew(each) for each in (with_group, without)] == [["first"], []]


def test_the_renewal_of_a_child_token_keeps_the_groups_of_the_login(company: Company) -> None:
    company.vault.write("sys/policies/acl/first", {"policy": 'path "auth/token/create" { capabilities = ["update"] }'})
    child = auth_of(company.vault.write("auth/token/create", token=company.login(["adm"]).client_token))

    assert company.renew(child) == ["first"]


@pytest.mark.parametrize("is_older", [True, False])
def test_a_token_that_lacks_the_names_keeps_a_group_until_its_alias_changes(
    company: Company, monkeypatch: pytest.MonkeyPatch, is_older: bool
) -> None:
    monkeypatch.setattr("conclave.core.login.issue.GROUP_CHARACTERS_MAX", 100 if is_older else 2)
    auth = company.login(["adm"])
    if is_older:
        company.forget_names(auth)

    company.name("first", "adm")
    assert company.renew(auth) == ["first"]
    company.name("first", "other")
    assert company.renew(auth) == []


def test_a_token_whose_alias_a_merge_has_dropped_neither_gives_nor_takes_groups(company: Company) -> None:
    company.name("second", "dev")
    former, present = company.login(["adm"], name="bob"), company.login(None)
    company.merge(former, present, keeping=present)
    company.login(["dev"])

    assert company.renew(former) == ["second"]


def test_a_token_whose_alias_a_merge_has_kept_still_sets_the_groups(company: Company) -> None:
    former = company.login(["adm"], name="bob")
    company.merge(former, company.login(None), keeping=former)
    assert company.renew(former) == ["first"]

    company.name("first", "other")

    assert company.renew(former) == []


def test_a_second_factor_finishes_a_login_without_undoing_a_later_one(company: Company) -> None:
    vault, entity_id = company.vault, company.login(None).entity_id
    method = data_of(vault.write("identity/mfa/method/totp", {"issuer": "Corp", "qr_size": 0}))["method_id"]
    url = data_of(
        vault.write("identity/mfa/method/totp/admin-generate", {"method_id": method, "entity_id": entity_id})
    )["url"]
    vault.write("identity/mfa/login-enforcement/all", {"mfa_method_ids": method, "auth_method_types": "reporting"})

    def begin(groups: list[str]) -> str:
        return request_id(vault.write("auth/one/login", {"groups": groups}, token=""))

    def finish(begun: str) -> Auth:
        vault.fake.clock.advance(30)
        payload = {method: [code_at(url, vault.fake.vault.store.now_ns())]}
        return auth_of(vault.write("sys/mfa/validate", {"mfa_request_id": begun, "mfa_payload": payload}, token=""))

    auth = finish(begin(["adm"]))
    assert auth.identity_policies == company.renew(auth) == ["first"]
    earlier, _ = begin(["adm"]), begin([])
    assert not finish(earlier).identity_policies
