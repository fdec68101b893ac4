"""Names that differ only in case: in logins, in the API of aliases, with mixed versions, and in the upgrade check."""

from collections.abc import Iterator
from typing import Any

import pytest

from conclave.core.identity import alias_names
from conclave.core.identity.entities import MISSPELLED_GROUP, MISSPELLED_USER, Identities
from conclave.core.login.accounts import RESTRICTED_ENTITY, RESTRICTED_GROUP
from conclave.core.request.outcomes import Outcome
from conclave.methods import REGISTRY
from conclave.sdk.engine import Response
from tests.clients import Client, auth_of, client, is_done, rejection
from tests.core.identity.test_external_groups import Reporting
from tests.engines.identity.company import code_at, request_id
from tests.support.entities import deny_production
from tests.support.fakes import data_of
from tests.support.identity_provider import RSA, pem, sign

KELVIN = "\u212a"


class Provider:
    """The mount `sso`, at which `kate` has the policy `admin`, and the group `kube-admins` has `kube`."""

    def __init__(self, vault: Client) -> None:
        self.vault = vault
        vault.fake.pipeline.methods["reporting"] = Reporting()
        vault.write("sys/auth/sso", {"type": "reporting"})
        self.accessor = vault.data("sys/auth/sso")["accessor"]
        self.kate = self.entity_of("kate")
        vault.write(f"identity/entity/id/{self.kate}", {"policies": "admin"})
        self.group = data_of(vault.write("identity/group", {"type": "external", "policies": "kube"}))["id"]
        data_of(self.alias("group", "kube-admins", canonical_id=self.group))

    def login(self, name: str, *groups: str) -> Outcome:
        return self.vault.write("auth/sso/login", {"name": name, "groups": groups}, token="")

    def entity_of(self, name: str) -> str:
        return auth_of(self.login(name)).entity_id

    def policies_of(self, name: str, *groups: str) -> list[str]:
        return auth_of(self.login(name, *groups)).identity_policies or []

    def warnings_of(self, name: str, *groups: str) -> list[str]:
        response = self.login(name, *groups)
        assert isinstance(response, Response)
        return list(response.warnings)

    def alias(self, kind: str, name: str, **fields: str) -> Outcome:
        return self.vault.write(f"identity/{kind}-alias", {"name": name, "mount_accessor": self.accessor, **fields})

    def look_up(self, kind: str, name: str) -> Any:
        fields = {"alias_name": name, "alias_mount_accessor": self.accessor}
        found = self.vault.write(f"identity/lookup/{kind}", fields)
        return None if is_done(found) else data_of(found)["id"]

    def ignore_case(self, value: str = "true") -> Outcome:
        return self.vault.write("sys/auth/sso/tune", {"options": {"names_ignore_case": value}})

    def enforce(self, **condition: str) -> str:
        method_id = data_of(self.vault.write("identity/mfa/method/totp", {"issuer": "Corp"}))["method_id"]
        assert is_done(self.vault.write("identity/mfa/login-enforcement/e", {"mfa_method_ids": method_id, **condition}))
        return str(method_id)


@pytest.fixture
def sso() -> Iterator[Provider]:
    with client() as vault:
        yield Provider(vault)


# -- exact names --


@pytest.mark.parametrize(
    ("claim", "names", "is_same"),
    [
        ("sub", ("kate", "Kate"), False),
        ("sub", ("kate", f"{KELVIN}ate"), False),
        ("sub", ("kate@example.com", "Kate@example.com"), False),
        ("/sub", ("kate@example.com", "Kate@example.com"), False),
        ("email", ("kate@example.com", "Kate@Example.com"), True),
        ("upn", ("Jörg@example.com", "jörg@example.com"), True),
        ("email", ("jörg@example.com", "jÖrg@example.com"), False),
        ("email", ("kate@example.com", f"{KELVIN}ate@example.com"), False),
        ("name", ("kate", "Kate"), False),
        ("workflow", ("org/ci.yml@main", "org/ci.yml@Main"), False),
    ],
)
def test_only_an_address_that_is_no_subject_ignores_ascii_case(
    sso: Provider, claim: str, names: tuple[str, str], is_same: bool
) -> None:
    vault = sso.vault
    vault.write("sys/auth/jwt", {"type": "jwt"})
    vault.write("auth/jwt/config", {"jwt_validation_pubkeys": [pem(RSA)], "default_role": "r"})
    user = {"user_claim": claim, "user_claim_json_pointer": claim.startswith("/")}
    vault.write("auth/jwt/role/r", {"role_type": "jwt", "bound_audiences": "app"} | user)
    claims = {"aud": "app", "exp": vault.fake.view().wall_ns // 10**9 + 60}
    logins = [{"jwt": sign(claims | {claim.lstrip("/"): each}, RSA)} for each in names]

    first, second = (auth_of(vault.write("auth/jwt/login", each, token="")).entity_id for each in logins)

    assert (first == second) is is_same


def test_the_option_false_keeps_addresses_apart_without_a_warning(sso: Provider) -> None:
    sso.ignore_case("false")

    assert sso.entity_of("a@example.com") != sso.entity_of("A@example.com")
    assert sso.warnings_of("A@example.com", "Kube-Admins") == []


def test_each_login_that_misses_an_alias_by_case_is_warned(sso: Provider) -> None:
    for _ in range(3):
        user, group = sso.warnings_of("Kate", "Kube-Admins", "unknown")
        assert all("names_ignore_case" in each for each in (user, group))
        assert "Kube-Admins" in group
    assert sso.warnings_of("kate", "kube-admins", "Kube-Admins") == []
    sso.enforce(auth_method_accessors=sso.accessor)
    assert group in sso.warnings_of("kate", "Kube-Admins")


def test_the_option_brings_back_the_entity_that_an_empty_one_hides(sso: Provider) -> None:
    assert sso.policies_of("Kate", "kube-admins") == ["kube"]

    sso.ignore_case()

    assert sso.entity_of("Kate") == sso.look_up("entity", "Kate") == sso.kate
    sso.vault.write(f"identity/entity/id/{sso.kate}", {"disabled": True})
    assert "permission denied" in rejection(sso.login("Kate"))


@pytest.mark.parametrize("name", ["kate", "Kate", "KATE"])
def test_earlier_tokens_of_an_empty_entity_follow_the_groups_and_the_block_of_the_main_one(
    sso: Provider, name: str
) -> None:
    earlier = auth_of(sso.login("Kate", "kube-admins"))
    sso.login("kate")  # Its result is cached.
    sso.ignore_case()
    assert sso.look_up("entity", "Kate") == earlier.entity_id

    assert sso.entity_of(name) == sso.look_up("entity", "Kate") == sso.kate

    assert sso.vault.data("auth/token/lookup-self", token=earlier.client_token)["identity_policies"] == ["admin"]
    sso.vault.write(f"identity/entity/id/{sso.kate}", {"disabled": True})
    assert "permission denied" in rejection(sso.vault.read("auth/token/lookup-self", token=earlier.client_token))


def test_a_login_does_not_merge_an_alias_with_custom_metadata(sso: Provider) -> None:
    fields = {"name": "Kate", "mount_accessor": sso.accessor, "custom_metadata": {"a": "b"}}
    own = data_of(sso.vault.write("identity/entity-alias", fields))["canonical_id"]
    sso.ignore_case()

    assert (sso.entity_of("kate"), sso.entity_of("Kate")) == (sso.kate, own)


def test_a_lookup_finds_an_address_in_each_spelling_that_logs_in(sso: Provider) -> None:
    assert sso.entity_of("Bob@example.com") == sso.look_up("entity", "bob@example.com")


def test_a_new_spelling_of_an_address_does_not_evade_a_block_through_an_empty_entity(sso: Provider) -> None:
    sso.login("Bob@example.com")
    blocked = data_of(sso.alias("entity", "bob@example.com"))["canonical_id"]
    sso.vault.write(f"identity/entity/id/{blocked}", {"disabled": True})

    assert "permission denied" in rejection(sso.login("BOb@example.com"))


@pytest.mark.parametrize(("option", "name", "count"), [("", "Kate", 1), ("false", "Kate", 0), ("", "Ann", 0)])
def test_an_administrator_is_warned_of_a_second_spelling(sso: Provider, option: str, name: str, count: int) -> None:
    sso.ignore_case(option)
    lookup = {"alias_name": name, "alias_mount_accessor": sso.accessor}

    for response in (sso.alias("entity", name), sso.vault.write("identity/lookup/entity", lookup)):
        assert isinstance(response, Response)
        assert len(response.warnings) == count


@pytest.mark.parametrize(
    "fields", [{"policies": "own"}, {"name": "other"}, {"metadata": {"a": "b"}}, {"disabled": True}]
)
def test_a_spelling_keeps_an_entity_that_is_not_empty(sso: Provider, fields: dict[str, Any]) -> None:
    own = sso.entity_of("Kate")
    sso.vault.write(f"identity/entity/id/{own}", fields)

    sso.ignore_case()
    sso.login("kate")
    sso.login("Kate")

    assert sso.look_up("entity", "Kate") == own


@pytest.mark.parametrize("names", [("ann", "Ann", "ANN"), ("ANN", "Ann", "ann"), (f"{KELVIN}im", "Kim", "kim")])
def test_each_spelling_keeps_its_own_entity_whichever_came_first(sso: Provider, names: tuple[str, ...]) -> None:
    entities = [sso.entity_of(name) for name in names]

    assert len(set(entities)) == 3
    assert [sso.entity_of(name) for name in names] == [sso.look_up("entity", name) for name in names] == entities


def test_a_group_in_another_case_is_joined_neither_at_a_login_nor_at_a_renewal(sso: Provider) -> None:
    assert sso.policies_of("ann", "Kube-Admins", f"{KELVIN}ube-admins") == []
    token = auth_of(sso.login("ann", "kube-admins")).client_token

    sso.alias("group", "Kube-Admins", canonical_id=sso.group)

    assert not auth_of(sso.vault.write("auth/token/renew-self", token=token)).identity_policies


def test_each_spelling_of_a_group_can_have_its_own_alias(sso: Provider) -> None:
    assert sso.look_up("group", "Kube-Admins") is None

    other = data_of(sso.alias("group", "Kube-Admins"))["canonical_id"]

    assert [sso.look_up("group", name) for name in ("kube-admins", "Kube-Admins")] == [sso.group, other]
    assert [sso.policies_of("ann", name) for name in ("kube-admins", "Kube-Admins")] == [["kube"], []]


def test_writing_an_alias_does_not_rename_another_spelling(sso: Provider) -> None:
    other = data_of(sso.alias("entity", "Kate"))["canonical_id"]

    assert [sso.entity_of("kate"), sso.entity_of("Kate")] == [sso.kate, other]
    assert other != sso.kate


@pytest.mark.parametrize("kept", ["kate", "Kate"])
def test_a_merge_of_two_spellings_frees_the_dropped_one(sso: Provider, kept: str) -> None:
    other = sso.entity_of("Kate")
    merge = {"from_entity_ids": other, "to_entity_id": sso.kate}

    sso.vault.write(
        "identity/entity/merge", merge | {"conflicting_alias_ids_to_keep": data_of(sso.alias("entity", kept))["id"]}
    )

    assert {name for name in ("kate", "Kate") if sso.look_up("entity", name)} == {kept}
    assert sso.entity_of(kept) == sso.kate


def test_a_renamed_alias_leaves_the_other_spellings(sso: Provider) -> None:
    other = sso.entity_of("Kate")

    sso.alias("entity", "KATE", id=data_of(sso.alias("entity", "kate"))["id"])

    assert [sso.look_up("entity", name) for name in ("kate", "Kate", "KATE")] == [None, other, sso.kate]


def test_all_spellings_are_removed_with_their_mount(sso: Provider) -> None:
    sso.entity_of("Kate")
    sso.alias("group", "Kube-Admins")
    store = Identities.of(sso.vault.fake.view())

    while store.mount_removed(sso.accessor, 1):
        pass

    assert (list(store.aliases()), list(store.group_aliases.all())) == ([], [])
    assert not store.has_aliases_at(sso.accessor)


def test_the_spellings_of_a_name_are_limited(sso: Provider, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(alias_names, "SPELLINGS_MAX", 2)
    sso.entity_of("Kate")

    assert "at most 2 aliases" in rejection(sso.login("KATE"))


# -- names that ignore case --


def test_only_methods_whose_accounts_ignore_case_declare_it() -> None:
    declaring = {name for name in REGISTRY if REGISTRY[name].names_ignore_case}

    assert declaring == {"azure", "github", "ldap", "okta", "radius", "token", "userpass"}


def test_a_token_role_finds_an_alias_in_another_case(sso: Provider) -> None:
    vault = sso.vault
    accessor = vault.data("sys/auth/token")["accessor"]
    vault.write("identity/entity-alias", {"name": "Kate", "mount_accessor": accessor, "canonical_id": sso.kate})
    vault.write("auth/token/roles/r", {"allowed_entity_aliases": "*"})

    assert auth_of(vault.write("auth/token/create/r", {"entity_alias": "Kate"})).entity_id == sso.kate


def test_a_mount_can_ignore_case_and_stop_doing_so(sso: Provider) -> None:
    sso.ignore_case()
    assert sso.vault.data("sys/auth/sso/tune")["options"] == {"names_ignore_case": "true"}
    assert [sso.policies_of("KATE", "Kube-Admins") for _ in range(3)] == [["admin", "kube"]] * 3  # It is cached by now.
    assert [sso.look_up("entity", "Kate"), sso.look_up("group", "KUBE-ADMINS")] == [sso.kate, sso.group]

    sso.ignore_case("false")

    assert sso.policies_of("KATE", "Kube-Admins") == []


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        ("jörg", "JÖRG", True),
        ("İpek", "İpek".lower(), True),
        ("kim", f"{KELVIN}im", False),
        (f"{KELVIN}im", "kim", False),
        ("åsa", "\u212bsa", False),
        ("sam", "\u017fam", False),
        ("strasse", "straße", False),
    ],
)
def test_ignoring_case_joins_only_the_cases_of_a_letter(sso: Provider, first: str, second: str, is_same: bool) -> None:
    sso.ignore_case()

    assert (sso.entity_of(first) == sso.entity_of(second)) is is_same


@pytest.mark.parametrize(
    ("kind", "value", "reason"), [("jwt", "yes", '"true" or "false"'), ("ldap", "false", "always")]
)
def test_an_option_without_effect_is_rejected(sso: Provider, kind: str, value: str, reason: str) -> None:
    options = {"options": {"names_ignore_case": value}}

    assert reason in rejection(sso.vault.write("sys/auth/new", {"type": kind} | options))
    sso.vault.write("sys/auth/new", {"type": kind})
    assert reason in rejection(sso.vault.write("sys/auth/new/tune", options))


def test_a_login_in_another_case_finishes_its_second_factor(sso: Provider) -> None:
    sso.ignore_case()
    method_id = sso.enforce(identity_entity_ids=sso.kate)
    made = sso.vault.write("identity/mfa/method/totp/admin-generate", {"method_id": method_id, "entity_id": sso.kate})
    payload = {method_id: [code_at(data_of(made)["url"], sso.vault.fake.view().wall_ns)]}

    fields = {"mfa_request_id": request_id(sso.login("Kate")), "mfa_payload": payload}

    assert auth_of(sso.vault.write("sys/mfa/validate", fields, token="")).entity_id == sso.kate


# -- restrictions --


@pytest.mark.parametrize("restriction", ["disabled", "entity", "group"])
def test_a_new_spelling_of_a_restricted_user_needs_an_alias_first(sso: Provider, restriction: str) -> None:
    staff = data_of(sso.vault.write("identity/group", {"member_entity_ids": sso.kate}))["id"]
    {
        "disabled": lambda: sso.vault.write(f"identity/entity/id/{sso.kate}", {"disabled": True}),
        "entity": lambda: sso.enforce(identity_entity_ids=sso.kate),
        "group": lambda: sso.enforce(identity_group_ids=staff),
    }[restriction]()

    assert rejection(sso.login("Kate")) == f"PermissionDenied: {MISSPELLED_USER}"
    own = data_of(sso.alias("entity", "Kate"))["canonical_id"]
    assert sso.entity_of("Kate") == own


def test_the_enforcement_of_another_user_does_not_stop_a_new_spelling(sso: Provider) -> None:
    sso.enforce(identity_entity_ids=sso.entity_of("ann"))

    assert sso.entity_of("Kate") != sso.kate


def test_a_group_in_another_case_does_not_escape_a_second_factor(sso: Provider) -> None:
    assert [sso.policies_of("ann", "Kube-Admins") for _ in range(3)] == [[]] * 3  # It is cached by now.
    sso.enforce(identity_group_ids=data_of(sso.vault.write("identity/group", {"member_group_ids": sso.group}))["id"])
    assert rejection(sso.login("ann", "Kube-Admins")) == f"PermissionDenied: {MISSPELLED_GROUP}"
    assert auth_of(sso.login("ann", "Kube-Admins", "kube-admins")).mfa_requirement

    sso.alias("group", "Kube-Admins")

    assert auth_of(sso.login("ann", "Kube-Admins")).client_token


@pytest.mark.parametrize(
    "rule",
    [
        'capabilities = ["deny"]',
        'capabilities = ["update"], denied_parameters = { a = [] }',
        'capabilities = ["read"], control_group = { factor "f" { identity { group_names = ["g"], approvals = 1 } } }',
    ],
)
def test_a_new_spelling_does_not_escape_the_restrictions_of_a_policy(sso: Provider, rule: str) -> None:
    data_of(sso.vault.write("sys/policies/acl/admin", {"policy": f'path "kv/prod" {{ {rule} }}'}))

    assert rejection(sso.login("Kate")) == f"PermissionDenied: {RESTRICTED_ENTITY}"
    own = data_of(sso.alias("entity", "Kate"))["canonical_id"]
    assert sso.entity_of("Kate") == own


def test_a_policy_that_only_grants_stops_no_spelling(sso: Provider) -> None:
    for name in ("admin", "kube"):
        data_of(sso.vault.write(f"sys/policies/acl/{name}", {"policy": 'path "kv/*" { capabilities = ["read"] }'}))

    assert sso.policies_of("Kate", "Kube-Admins") == []


def test_a_group_in_another_case_does_not_escape_a_denial(sso: Provider) -> None:
    sso.vault.write(f"identity/group/id/{sso.group}", {"policies": "no-prod"})
    assert [sso.policies_of("ann", "Kube-Admins") for _ in range(3)] == [[]] * 3  # It is cached by now.

    deny_production(sso.vault)

    assert rejection(sso.login("ann", "Kube-Admins")) == f"PermissionDenied: {RESTRICTED_GROUP}"
    assert sso.policies_of("ann", "Kube-Admins", "kube-admins") == ["no-prod"]


def test_a_renewal_does_not_shed_the_denial_of_a_group_that_matched_in_another_case(sso: Provider) -> None:
    deny_production(sso.vault)
    sso.vault.write(f"identity/group/id/{sso.group}", {"policies": "no-prod"})
    sso.ignore_case()
    token = auth_of(sso.login("ann", "Kube-Admins")).client_token

    sso.ignore_case("false")

    assert rejection(sso.vault.write("auth/token/renew-self", token=token)) == f"PermissionDenied: {RESTRICTED_GROUP}"
    assert sso.vault.data("auth/token/lookup-self", token=token)["identity_policies"] == ["no-prod"]


# -- earlier releases --
