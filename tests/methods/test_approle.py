"""The AppRole auth method, on an in-memory server."""

from types import SimpleNamespace
from typing import Any

import pytest

from conclave.core.background.sweeper import PAUSE_SECONDS as SWEEP_PAUSE_SECONDS
from conclave.core.identity.entities import Identities
from conclave.methods.approle.method import AppRole, Role, _hash
from conclave.sdk.engine import Response
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.sdk.fields.bodies import FIELDS_BYTES_MAX
from tests.support.fakes import FakeVault, data_of, on_loop, started_vault


async def _with_role(vault: FakeVault, **fields: Any) -> str:
    """Make a role and return its role id."""
    await vault.write("sys/auth/approle", {"type": "approle"})
    written = await vault.write("auth/approle/role/app", fields)
    assert isinstance(written, Response), written
    return str(data_of(await vault.read("auth/approle/role/app/role-id"))["role_id"])


async def _secret_id(vault: FakeVault, **fields: Any) -> dict[str, Any]:
    return dict(data_of(await vault.write("auth/approle/role/app/secret-id", fields)))


async def _login(vault: FakeVault, role_id: str, secret_id: str, **more: Any) -> Any:
    return await vault.write("auth/approle/login", {"role_id": role_id, "secret_id": secret_id}, token="", **more)


@on_loop
async def test_a_login_gives_a_token_with_the_roles_policies_and_metadata() -> None:
    async with started_vault() as vault:
        role_id = await _with_role(vault, token_policies=["p1"], token_ttl="20m")
        secret = await _secret_id(vault, metadata='{"k":"v"}')

        outcome = await _login(vault, role_id, secret["secret_id"])

        assert outcome.auth.policies == ["default", "p1"]
        assert outcome.auth.metadata == {"k": "v", "role_name": "app"}
        assert outcome.auth.lease_duration == 1200


@on_loop
async def test_policies_are_filled_in_with_what_the_last_login_said() -> None:
    async with started_vault() as vault:
        role_id = await _with_role(vault, token_policies=["p"])
        accessor = data_of(await vault.read("sys/auth"))["approle/"]["accessor"]
        path = f"secret/data/{{{{identity.entity.aliases.{accessor}.metadata.team}}}}"
        await vault.write("sys/policies/acl/p", {"policy": f'path "{path}" {{ capabilities = ["read"] }}'})

        outcomes = []
        for team in ("red", "blue"):
            secret = await _secret_id(vault, metadata=f'{{"team":"{team}"}}')
            login = await _login(vault, role_id, secret["secret_id"])
            outcomes.append(await vault.read(f"secret/data/{team}", token=login.auth.client_token))

        assert [type(outcome) for outcome in outcomes] == [NotFound, NotFound]  # both may know that nothing is there


@on_loop
async def test_a_standing_that_is_remembered_costs_a_login_no_listing(monkeypatch: pytest.MonkeyPatch) -> None:
    async with started_vault() as vault:
        role_id = await _with_role(vault, token_policies=["p1"])
        secret = await _secret_id(vault)
        await _login(vault, role_id, secret["secret_id"])  # makes the entity
        known = await _login(vault, role_id, secret["secret_id"])

        def listed(_self: Identities, _entity_id: str) -> list[str]:
            raise AssertionError("listed again")

        monkeypatch.setattr(Identities, "direct_group_ids", listed)
        again = await _login(vault, role_id, secret["secret_id"])

        assert again.auth.entity_id == known.auth.entity_id != ""
        assert again.auth.policies == known.auth.policies


@on_loop
async def test_a_secret_id_is_good_for_as_many_logins_as_it_has_uses() -> None:
    async with started_vault() as vault:
        role_id = await _with_role(vault, secret_id_num_uses=2)
        secret = await _secret_id(vault)

        outcomes = [await _login(vault, role_id, secret["secret_id"]) for _ in range(3)]

        assert [type(outcome) for outcome in outcomes[:2]] == [Response, Response]
        assert outcomes[2].messages == ("invalid role or secret ID",)


@on_loop
async def test_a_secret_id_ends_with_its_time() -> None:
    async with started_vault() as vault:
        role_id = await _with_role(vault, secret_id_ttl="10m")
        secret = await _secret_id(vault)

        vault.clock.advance(601)

        assert (await _login(vault, role_id, secret["secret_id"])).messages == ("invalid role or secret ID",)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({}, "missing role_id"),
        ({"secret_id": "x"}, "missing role_id"),
        ({"role_id": "wrong", "secret_id": "wrong"}, "invalid role or secret ID"),
    ],
)
def test_a_wrong_login_is_rejected(fields: dict[str, str], message: str) -> None:
    @on_loop
    async def run() -> None:
        async with started_vault() as vault:
            await _with_role(vault)

            outcome = await vault.write("auth/approle/login", fields, token="")

            assert isinstance(outcome, InvalidRequest)
            assert outcome.messages == (message,)

    run()


def test_no_role_is_looked_for_in_a_body_that_is_too_long_for_a_login() -> None:
    request = SimpleNamespace(body=b" " * (FIELDS_BYTES_MAX + 1), parameters=lambda: pytest.fail("it was decoded"))
    context: Any = SimpleNamespace(request=request)

    assert AppRole().login_alias(context, "login") == ""


@on_loop
async def test_a_secret_id_of_another_role_does_not_fit() -> None:
    async with started_vault() as vault:
        role_id = await _with_role(vault)
        await vault.write("auth/approle/role/other", {})
        other = data_of(await vault.write("auth/approle/role/other/secret-id"))

        assert isinstance(await _login(vault, role_id, other["secret_id"]), InvalidRequest)


@on_loop
async def test_a_login_from_elsewhere_is_rejected() -> None:
    async with started_vault() as vault:
        role_id = await _with_role(vault, secret_id_bound_cidrs=["10.0.0.0/8"])
        secret = await _secret_id(vault)

        inside = await _login(vault, role_id, secret["secret_id"], remote_address="10.1.2.3")
        outside = await _login(vault, role_id, secret["secret_id"], remote_address="192.0.2.1")

        assert isinstance(inside, Response)
        assert isinstance(outside, InvalidRequest)


@on_loop
async def test_a_destroyed_secret_id_is_good_for_nothing() -> None:
    async with started_vault() as vault:
        role_id = await _with_role(vault)
        by_id, by_accessor = await _secret_id(vault), await _secret_id(vault)

        await vault.write("auth/approle/role/app/secret-id/destroy", {"secret_id": by_id["secret_id"]})
        await vault.write(
            "auth/approle/role/app/secret-id-accessor/destroy",
            {"secret_id_accessor": by_accessor["secret_id_accessor"]},
        )

        assert isinstance(await _login(vault, role_id, by_id["secret_id"]), InvalidRequest)
        assert isinstance(await _login(vault, role_id, by_accessor["secret_id"]), InvalidRequest)
        assert isinstance(await vault.list("auth/approle/role/app/secret-id"), NotFound)


@on_loop
async def test_a_role_that_is_made_anew_knows_no_secret_id_of_the_old_one() -> None:
    async with started_vault() as vault:
        await _with_role(vault, role_id="chosen")
        secret = await _secret_id(vault)

        await vault.delete("auth/approle/role/app")
        await vault.write("auth/approle/role/app", {"role_id": "chosen"})

        assert isinstance(await _login(vault, "chosen", secret["secret_id"]), InvalidRequest)


@on_loop
async def test_one_field_of_a_role_is_read_changed_and_set_back() -> None:
    async with started_vault() as vault:
        await _with_role(vault, token_ttl="20m")

        before = data_of(await vault.read("auth/approle/role/app/token-ttl"))
        await vault.write("auth/approle/role/app/token-ttl", {"token_ttl": "5m"})
        changed = data_of(await vault.read("auth/approle/role/app/token-ttl"))
        await vault.delete("auth/approle/role/app/token-ttl")
        after = data_of(await vault.read("auth/approle/role/app/token-ttl"))

        assert (before, changed, after) == ({"token_ttl": 1200}, {"token_ttl": 300}, {"token_ttl": 0})


@on_loop
async def test_what_is_known_of_a_secret_id_is_shown_by_its_accessor() -> None:
    async with started_vault() as vault:
        await _with_role(vault, secret_id_num_uses=2)
        secret = await _secret_id(vault)

        shown = data_of(
            await vault.write(
                "auth/approle/role/app/secret-id-accessor/lookup",
                {"secret_id_accessor": secret["secret_id_accessor"]},
            )
        )

        assert shown["secret_id_num_uses"] == 2
        assert "secret_id" not in shown


@on_loop
async def test_two_roles_cannot_have_the_same_role_id() -> None:
    async with started_vault() as vault:
        await _with_role(vault, role_id="chosen")

        outcome = await vault.write("auth/approle/role/other", {"role_id": "chosen"})

        assert isinstance(outcome, InvalidRequest)


@pytest.mark.parametrize("spoilt", ["{}\n", " {}\r\n", "\ufeff{}"])
@on_loop
async def test_ids_from_files_log_in_whatever_an_editor_put_around_them(spoilt: str) -> None:
    async with started_vault() as vault:
        role_id = await _with_role(vault)
        secret = await _secret_id(vault)

        outcome = await _login(vault, spoilt.format(role_id), spoilt.format(secret["secret_id"]))

        assert isinstance(outcome, Response)


@on_loop
async def test_chosen_ids_are_kept_without_the_spaces_around_them() -> None:
    async with started_vault() as vault:
        role_id = await _with_role(vault, role_id="mine\n")
        made = data_of(await vault.write("auth/approle/role/app/custom-secret-id", {"secret_id": " s3\n"}))

        assert (role_id, made["secret_id"]) == ("mine", "s3")
        assert isinstance(await _login(vault, "mine", "s3"), Response)


@on_loop
async def test_ids_that_an_earlier_version_kept_with_their_spaces_still_log_in() -> None:
    async with started_vault() as vault:
        await _with_role(vault, role_id="mine")
        await vault.write("auth/approle/role/app/custom-secret-id", {"secret_id": "s3"})
        view = vault.view()
        storage = view.mount_storage(data_of(await vault.read("sys/auth"))["approle/"]["uuid"])
        role = storage.get("role/app", Role)
        assert role is not None
        for directory, clean, spoilt in (
            ("role_id", _hash("mine"), _hash("mine\n")),
            (f"secret/{role.key}", _hash("s3", role.key), _hash("s3\n", role.key)),
        ):
            kept = storage.get(f"{directory}/{clean}")
            assert kept is not None
            storage.put(f"{directory}/{spoilt}", kept)
            storage.delete(f"{directory}/{clean}")
        await vault.commit(view)

        assert isinstance(await _login(vault, "mine\n", "s3\n"), Response)


@on_loop
async def test_a_role_that_is_read_can_be_written_back_as_it_is() -> None:
    async with started_vault() as vault:
        role_id = await _with_role(vault, token_policies=["p"])
        shown = data_of(await vault.read("auth/approle/role/app"))
        assert shown["token_type"] == "default"

        await vault.write("auth/approle/role/app", shown)

        secret = await _secret_id(vault)
        assert (await _login(vault, role_id, secret["secret_id"])).auth.token_type == "service"


@pytest.mark.parametrize("token_type", ["service", "batch"])
@on_loop
async def test_a_default_type_of_a_mount_is_taken_for_the_type_itself(token_type: str) -> None:
    async with started_vault() as vault:
        await _with_role(vault)

        response = await vault.write("auth/approle/role/app", {"token_type": f"default-{token_type}"})

        assert isinstance(response, Response)
        assert response.warnings == [f"default-{token_type} has no useful meaning; adjusting to {token_type}"]
        assert data_of(await vault.read("auth/approle/role/app"))["token_type"] == token_type


@on_loop
async def test_bound_addresses_come_back_as_they_were_written() -> None:
    async with started_vault() as vault:
        await _with_role(
            vault, secret_id_bound_cidrs=["127.0.0.1/32", "10.0.0.7/8"], token_bound_cidrs=["192.168.215.230/24"]
        )
        secret = await _secret_id(vault, cidr_list=["127.0.0.1/32"], token_bound_cidrs=["192.168.215.1/32"])

        role = data_of(await vault.read("auth/approle/role/app"))
        shown = data_of(await vault.write("auth/approle/role/app/secret-id/lookup", {"secret_id": secret["secret_id"]}))

        assert role["secret_id_bound_cidrs"] == ["127.0.0.1/32", "10.0.0.7/8"]
        assert role["token_bound_cidrs"] == ["192.168.215.230/24"]
        assert (shown["cidr_list"], shown["token_bound_cidrs"]) == (["127.0.0.1/32"], ["192.168.215.1/32"])


@on_loop
async def test_fields_written_by_their_older_names_are_read_under_both() -> None:
    async with started_vault() as vault:
        await _with_role(vault, policies=["default", "ops"], period=3600)
        old = data_of(await vault.read("auth/approle/role/app"))
        await vault.write("auth/approle/role/app", {"token_policies": ["ops"], "token_period": 60})
        new = data_of(await vault.read("auth/approle/role/app"))

        assert (old["policies"], old["period"], old["token_period"]) == (["default", "ops"], 3600, 3600)
        assert not {"policies", "period"} & set(new)


@on_loop
async def test_a_token_can_be_bound_to_the_address_of_its_login() -> None:
    async with started_vault() as vault:
        role_id = await _with_role(vault, token_strictly_bind_ip=True)
        assert data_of(await vault.read("auth/approle/role/app"))["token_strictly_bind_ip"] is True
        secret = await _secret_id(vault)

        made = await _login(vault, role_id, secret["secret_id"], remote_address="10.0.0.1")

        token = made.auth.client_token
        assert isinstance(await vault.read("auth/token/lookup-self", token=token, remote_address="10.0.0.1"), Response)
        assert isinstance(
            await vault.read("auth/token/lookup-self", token=token, remote_address="10.0.0.2"), PermissionDenied
        )


@on_loop
async def test_a_secret_id_does_not_outlive_the_longest_lease_of_its_mount() -> None:
    async with started_vault() as vault:
        role_id = await _with_role(vault, secret_id_ttl="2000h")
        secret = await _secret_id(vault)
        assert secret["secret_id_ttl"] == 768 * 3600

        vault.clock.advance(768 * 3600 + 1)

        assert isinstance(await _login(vault, role_id, secret["secret_id"]), InvalidRequest)


@on_loop
async def test_a_maximum_beyond_that_of_the_mount_is_warned_of() -> None:
    async with started_vault() as vault:
        await _with_role(vault)

        written = await vault.write("auth/approle/role/app", {"token_max_ttl": "769h"})

        assert isinstance(written, Response)
        assert written.warnings[0].startswith("token_max_ttl is greater than the backend mount's maximum TTL value")


@on_loop
async def test_secret_ids_that_are_over_go_by_themselves() -> None:
    async with started_vault() as vault:
        await _with_role(vault)
        await _secret_id(vault, ttl="1m")
        kept = await _secret_id(vault)
        vault.clock.advance(SWEEP_PAUSE_SECONDS + 1)

        while await vault.clean_up():
            pass

        assert data_of(await vault.list("auth/approle/role/app/secret-id"))["keys"] == [kept["secret_id_accessor"]]


@on_loop
async def test_secret_ids_of_a_removed_role_go_by_themselves() -> None:
    async with started_vault() as vault:
        await _with_role(vault)
        await _secret_id(vault)
        uuid = data_of(await vault.read("sys/auth"))["approle/"]["uuid"]
        await vault.delete("auth/approle/role/app")
        assert vault.view().mount_storage(uuid).list()
        vault.clock.advance(SWEEP_PAUSE_SECONDS + 1)

        while await vault.clean_up():
            pass

        assert vault.view().mount_storage(uuid).list() == []


@on_loop
async def test_one_call_tidies_all_secret_ids_that_are_over(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave.methods.approle.method.TIDIED_MAX", 2)
    async with started_vault() as vault:
        await _with_role(vault)
        kept = [await _secret_id(vault) for _ in range(5)]
        for _ in range(5):
            await _secret_id(vault, ttl="1m")
        vault.clock.advance(61)

        await vault.write("auth/approle/tidy/secret-id")

        left = data_of(await vault.list("auth/approle/role/app/secret-id"))["keys"]
        assert left == sorted(each["secret_id_accessor"] for each in kept)


@on_loop
async def test_secret_ids_that_are_over_are_tidied_away() -> None:
    async with started_vault() as vault:
        await _with_role(vault, secret_id_ttl="1m")
        await _secret_id(vault)
        vault.clock.advance(61)

        await vault.write("auth/approle/tidy/secret-id")

        assert isinstance(await vault.list("auth/approle/role/app/secret-id"), NotFound)


@pytest.mark.parametrize(
    ("fields", "is_within"),
    [
        ({"cidr_list": ["10.1.0.0/16"]}, True),
        ({"cidr_list": ["10.0.0.1"], "token_bound_cidrs": ["192.168.0.1"]}, True),
        ({"cidr_list": ["10.1.0.0/16", "11.0.0.0/8"]}, False),
        ({"cidr_list": ["0.0.0.0/0"]}, False),
        ({"cidr_list": ["::1"]}, False),
        ({"token_bound_cidrs": ["192.169.0.1"]}, False),
    ],
)
@on_loop
async def test_a_secret_id_is_bound_no_less_than_its_role(fields: dict[str, Any], is_within: bool) -> None:
    async with started_vault() as vault:
        await _with_role(vault, secret_id_bound_cidrs=["10.0.0.0/8"], token_bound_cidrs=["192.168.0.0/16"])

        drawn = await vault.write("auth/approle/role/app/secret-id", fields)

        assert isinstance(drawn, Response) is is_within


@pytest.mark.parametrize("limit", ["role", "secret id", "role without secret ids"])
@on_loop
async def test_valid_ids_from_elsewhere_neither_lock_the_role_nor_use_the_secret_id(limit: str) -> None:
    async with started_vault() as vault:
        cidrs = [] if limit == "secret id" else ["10.0.0.0/8"]
        role_id = await _with_role(vault, secret_id_bound_cidrs=cidrs, secret_id_num_uses=1)
        secret = (await _secret_id(vault, cidr_list=["10.0.0.0/8"] if limit == "secret id" else []))["secret_id"]
        await vault.write("auth/approle/role/app", {"bind_secret_id": limit != "role without secret ids"})

        for _ in range(6):
            assert "CIDR" in str(await _login(vault, role_id, secret, remote_address="192.0.2.1"))

        assert isinstance(await _login(vault, role_id, secret, remote_address="10.1.2.3"), Response)


@on_loop
async def test_a_guess_from_elsewhere_counts_and_does_not_confirm_the_role_id() -> None:
    async with started_vault() as vault:
        role_id = await _with_role(vault, secret_id_bound_cidrs=["10.0.0.0/8"])
        secret = "chosen"
        await vault.write("auth/approle/role/app/custom-secret-id", {"secret_id": secret})

        pairs = [("other", "a"), *((role_id, guess) for guess in "abcde")]
        guesses = [await _login(vault, *pair, remote_address="192.0.2.1") for pair in pairs]

        assert len(set(map(str, guesses))) == 1
        assert "permission denied" in str(await _login(vault, role_id, secret, remote_address="192.0.2.1"))


NETWORK = ["10.0.0.0/8"]


@pytest.mark.parametrize(
    ("role", "field", "sent"),
    [
        ({}, "bind-secret-id", {"bind_secret_id": False}),
        ({"bind_secret_id": False, "secret_id_bound_cidrs": NETWORK}, "bound-cidr-list", {"bound_cidr_list": []}),
        ({"bind_secret_id": False, "token_bound_cidrs": NETWORK}, "token-bound-cidrs", {"token_bound_cidrs": []}),
    ],
)
@on_loop
async def test_a_write_of_one_field_keeps_the_last_constraint(role: Any, field: str, sent: Any) -> None:
    async with started_vault() as vault:
        await _with_role(vault, **role)

        assert "at least one constraint" in str(await vault.write(f"auth/approle/role/app/{field}", sent))


@pytest.mark.parametrize("name", ["secret_id_bound_cidrs", "token_bound_cidrs"])
@on_loop
async def test_the_last_constraint_cannot_be_deleted(name: str) -> None:
    async with started_vault() as vault:
        await _with_role(vault, bind_secret_id=False, **{name: NETWORK})

        outcome = await vault.delete(f"auth/approle/role/app/{name.replace('_', '-')}")

        assert "at least one constraint" in str(outcome)


@on_loop
async def test_one_of_two_constraints_can_be_deleted() -> None:
    async with started_vault() as vault:
        await _with_role(vault, token_bound_cidrs=NETWORK)

        assert isinstance(await vault.delete("auth/approle/role/app/token-bound-cidrs"), Response)


@pytest.mark.parametrize("path", ["role/app", "role/app/token-ttl"])
@on_loop
async def test_a_stored_role_without_a_constraint_accepts_other_fields(path: str, monkeypatch: Any) -> None:
    async with started_vault() as vault:
        with monkeypatch.context() as older:
            older.setattr(Role, "has_constraint", True)
            role_id = await _with_role(vault, bind_secret_id=False)

        data_of(await vault.write(f"auth/approle/{path}", {"token_ttl": 60}))

        assert (await _login(vault, role_id, "")).auth.lease_duration == 60
