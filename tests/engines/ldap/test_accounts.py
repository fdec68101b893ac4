"""engines/ldap: passwords that the engine changes: its own, those of static roles, and those of accounts that it lends."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from conclave.core.request.outcomes import Outcome
from conclave.providers.ldap.sessions import Session
from conclave.sdk import rotation
from conclave.sdk.connectors import retries
from conclave.sdk.engine import Operation, Response
from tests.clients import is_done, rejection
from tests.core.node.test_forwarding import Pair
from tests.engines.ldap.world import CONFIG, KEEPER, PEOPLE, WAIT_SECONDS_MAX, World, ldap_world, memory_directory
from tests.support.events import recorded
from tests.support.fakes import data_of, request_for, started_standby, started_vault, until


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    with ldap_world(monkeypatch) as world:
        yield world


def take_over(world: World, name: str = "web", **fields: object) -> Outcome:
    return world.vault.write(f"ldap/static-role/{name}", {"username": "alice", "rotation_period": "1h"} | fields)


def shown(world: World, name: str = "web") -> str:
    return str(world.vault.data(f"ldap/static-cred/{name}")["password"])


# -- the engine's own --


def test_only_the_engine_knows_its_password_after_a_rotation(world: World) -> None:
    assert is_done(world.vault.write("ldap/rotate-root"))

    assert not world.directory.opens(KEEPER, "keeper-0")
    assert "last_bind_password_rotation" in world.vault.data("ldap/config")
    assert is_done(take_over(world))


def test_rotations_and_their_failures_have_events(world: World) -> None:
    take = recorded(world.vault)

    take_over(world)
    for path in ("ldap/rotate-root", "ldap/rotate-role/web"):
        world.directory.rejections = 1
        world.vault.write(path)
        world.vault.write(path)

    assert take() == [
        ("ldap/rotate", "ldap/static-cred/web"),
        ("ldap/root-rotate-fail", "ldap/config"),
        ("ldap/root-rotate", "ldap/config"),
        ("ldap/rotate-fail", "ldap/static-cred/web"),
        ("ldap/rotate", "ldap/static-cred/web"),
    ]


def test_a_rotation_whose_response_was_lost_is_finished_by_itself(world: World) -> None:
    world.directory.loses_responses = True
    assert "not confirmed" in rejection(world.vault.write("ldap/rotate-root"))
    assert not world.directory.opens(KEEPER, "keeper-0")

    world.directory.loses_responses = world.directory.is_away = False

    assert is_done(world.configure())  # as Terraform does, with the same credentials
    assert is_done(take_over(world))
    world.pass_time(10)
    world.wait(lambda: "last_bind_password_rotation" in world.vault.data("ldap/config"))


def test_a_root_password_that_the_directory_rejects_changes_nothing(world: World) -> None:
    world.directory.rejections = 1

    said = rejection(world.vault.write("ldap/rotate-root"))

    assert said == 'InvalidRequest: LDAP Result Code 19 "Constraint Violation": [password] is too old'
    assert world.directory.opens(KEEPER, "keeper-0")
    assert is_done(take_over(world))
    assert is_done(world.vault.write("ldap/rotate-root"))


# -- static roles --


def test_a_static_role_takes_an_account_over_and_shows_its_password(world: World) -> None:
    assert is_done(take_over(world, dn=f"cn=alice,{PEOPLE}"))

    credentials = world.vault.data("ldap/static-cred/web")

    assert world.opens("alice", credentials["password"])
    assert credentials["ttl"] == credentials["rotation_period"] == 3600
    assert (credentials["username"], credentials["last_password"]) == ("alice", "")
    role = world.vault.data("ldap/static-role/web")
    assert role == {
        "dn": f"cn=alice,{PEOPLE}",
        "last_vault_rotation": credentials["last_vault_rotation"],
        "rotation_period": 3600,
        "username": "alice",
    }
    assert world.vault.keys("ldap/static-role") == ["web"]


def test_a_task_that_has_waited_for_a_slow_request_changes_nothing(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    change = Session.change

    async def slow_change(*arguments: Any) -> None:
        world.pass_time(4)
        await until(lambda: bool(world.vault.fake.vault.jobs._running))
        await change(*arguments)

    monkeypatch.setattr(Session, "change", slow_change)
    assert is_done(take_over(world))

    world.wait(lambda: not world.vault.fake.vault.jobs._running)

    assert world.vault.data("ldap/static-cred/web")["last_password"] == ""


def test_a_password_changes_by_hand_and_when_its_time_is_over(world: World) -> None:
    take_over(world)
    first = shown(world)
    assert is_done(world.vault.write("ldap/rotate-role/web"))
    second = shown(world)
    assert world.vault.data("ldap/static-cred/web")["last_password"] == first != second

    world.pass_time(3599)
    assert world.vault.data("ldap/static-cred/web")["ttl"] == 1
    world.pass_time(1)
    world.wait(lambda: shown(world) != second)
    third = shown(world)
    assert world.opens("alice", third)
    world.pass_time(3600)
    world.wait(lambda: shown(world) != third)


def test_an_import_can_leave_the_password_until_it_is_due(world: World) -> None:
    assert is_done(take_over(world, skip_import_rotation=True))

    credentials = world.vault.data("ldap/static-cred/web")

    assert world.opens("alice", "alice-0")
    assert (credentials["password"], credentials["ttl"]) == ("", 3600)
    assert "last_vault_rotation" not in world.vault.data("ldap/static-role/web")
    world.pass_time(3600)
    world.wait(lambda: world.opens("alice", shown(world)))


def test_a_role_is_there_while_its_first_change_fails(world: World) -> None:
    take_over(world, skip_import_rotation=True)
    world.directory.rejections = 1
    world.pass_time(3600)

    world.wait(lambda: world.directory.rejections == 0)

    assert world.vault.data("ldap/static-role/web")["username"] == "alice"
    assert "already managed" in rejection(take_over(world, "other"))


def test_the_configuration_can_say_that_imports_leave_passwords(world: World) -> None:
    world.configure(skip_static_role_import_rotation=True)

    assert is_done(take_over(world))
    assert is_done(take_over(world, "other", username="bob", skip_import_rotation=False))

    assert world.opens("alice", "alice-0")
    assert not world.opens("bob", "bob-0")


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"username": None}, "username is a required field to manage a static account"),
        ({"username": ""}, "username must not be empty"),
        ({"rotation_period": None}, "rotation_period is required to create static accounts"),
        ({"rotation_period": 4}, "rotation_period must be 5 seconds or more"),
        ({"username": "nobody"}, "expected one matching entry, but received 0"),
        ({"username": "*"}, "expected one matching entry, but received 0"),
        ({"dn": f"cn=nobody,{PEOPLE}"}, 'LDAP Result Code 32 "No Such Object"'),
        ({"username": "x" * 2000}, "username"),
    ],
)
def test_a_static_role_that_cannot_work_is_rejected_and_not_kept(
    world: World, fields: dict[str, Any], cause: str
) -> None:
    assert cause in rejection(take_over(world, **fields))
    assert rejection(world.vault.read("ldap/static-role/web")).startswith("NotFound")
    assert is_done(take_over(world))


def test_a_directory_that_is_away_leaves_no_half_a_role(world: World) -> None:
    world.directory.is_away = True
    assert "connection refused" in rejection(take_over(world))
    world.directory.is_away = False

    world.pass_time(60)

    assert rejection(world.vault.list("ldap/static-role")).startswith("NotFound")
    assert world.opens("alice", "alice-0")


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"username": "bob"}, "cannot update static account username"),
        ({"dn": "cn=bob"}, "cannot update static account distinguished name (dn)"),
        ({"skip_import_rotation": True}, "skip_import_rotation has no effect on updates"),
        ({"rotation_period": 1}, "rotation_period must be 5 seconds or more"),
    ],
)
def test_what_a_static_role_cannot_change_is_rejected(world: World, fields: dict[str, object], cause: str) -> None:
    take_over(world)

    assert cause in rejection(world.vault.write("ldap/static-role/web", fields))


def test_an_empty_dn_makes_a_static_role_search_by_name_as_in_vault(world: World) -> None:
    assert is_done(take_over(world, dn=f"cn=alice,{PEOPLE}"))

    assert is_done(world.vault.write("ldap/static-role/web", {"dn": ""}))

    assert world.vault.data("ldap/static-role/web")["dn"] == ""
    assert is_done(world.vault.write("ldap/rotate-role/web"))
    assert world.opens("alice", shown(world))


def test_another_period_counts_from_the_last_change(world: World) -> None:
    take_over(world)
    password = shown(world)
    world.pass_time(50)

    assert is_done(world.vault.write("ldap/static-role/web", {"rotation_period": 60}))

    assert world.vault.data("ldap/static-cred/web")["ttl"] == 10
    world.pass_time(10)
    world.wait(lambda: shown(world) != password)


def test_an_account_belongs_to_one_role_or_library(world: World) -> None:
    take_over(world)
    world.vault.write("ldap/library/team", {"service_account_names": ["svc1"]})
    managed = "is already managed by the secrets engine"

    assert f'"ALICE" {managed}' in rejection(take_over(world, "other", username="ALICE"))
    assert f'"svc1" {managed}' in rejection(take_over(world, "other", username="svc1"))
    assert managed in rejection(world.vault.write("ldap/library/b", {"service_account_names": ["svc2", "alice"]}))
    assert is_done(world.vault.delete("ldap/static-role/web"))
    assert is_done(take_over(world, "other"))


def test_a_password_whose_response_was_lost_is_shown_only_once_it_is_confirmed(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    take_over(world)
    before = shown(world)
    world.directory.loses_responses = True
    said = rejection(world.vault.write("ldap/rotate-role/web"))
    assert said.startswith("InternalError: unable to finish rotating credentials; retries will continue")
    assert not world.opens("alice", before)
    with monkeypatch.context() as patched:
        patched.setattr(rotation, "READ_SECONDS_MAX", 0)
        assert "valid password is unknown" in rejection(world.vault.read("ldap/static-cred/web"))
    world.directory.loses_responses = world.directory.is_away = False

    world.pass_time(10)

    world.wait(lambda: world.opens("alice", shown(world)))


def test_a_password_that_the_directory_rejects_is_replaced_by_another(world: World) -> None:
    take_over(world)
    before = shown(world)
    world.directory.rejections = 2
    said = rejection(world.vault.write("ldap/rotate-role/web"))
    assert "[password] is too old" in said
    assert world.opens("alice", before)

    def is_changed_later() -> bool:
        world.pass_time(1)
        return shown(world) != before

    world.wait(is_changed_later)
    assert world.directory.rejections == 0
    assert world.opens("alice", shown(world))


@pytest.mark.parametrize("commits", range(3))
def test_wherever_the_leader_dies_the_shown_password_is_valid(commits: int, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = memory_directory(monkeypatch)

    async def story() -> None:
        async with started_vault() as leader, started_standby(leader) as standby:
            await leader.write("sys/mounts/ldap", {"type": "ldap"})
            await leader.write("ldap/config", CONFIG)
            await leader.write("ldap/static-role/web", {"username": "alice", "rotation_period": 3600})
            leader.replica.holds = True
            rotating = leader.start(request_for(Operation.UPDATE, "ldap/rotate-role/web", token=leader.root))
            for _ in range(commits):
                await until(lambda: bool(leader.replica.waiting))
                leader.replica.commit(1)
            await until(lambda: bool(leader.replica.waiting) or rotating.done())

            Pair(leader, standby).fail_over()
            standby.clock.advance(10)
            standby.vault.jobs._wake.set()

            async with asyncio.timeout(WAIT_SECONDS_MAX):
                password = ""
                while not directory.opens(f"cn=alice,{PEOPLE}", password):
                    await asyncio.sleep(0.001)
                    password = data_of(await standby.read("ldap/static-cred/web"))["password"]
                await rotating

    asyncio.run(story())


def test_a_repeated_creation_keeps_the_password_whose_response_was_lost(world):
    world.directory.loses_responses = True
    rejection(take_over(world))
    (password,) = world.directory.entries[f"cn=alice,{PEOPLE}"]["userPassword"]
    world.directory.loses_responses = world.directory.is_away = False

    assert "still being created" in rejection(take_over(world, username="bob"))
    assert is_done(take_over(world))
    assert shown(world) == password.decode()


def test_a_password_stays_readable_while_the_directory_is_unreachable(world):
    take_over(world)
    world.directory.is_away = True

    assert "connection refused" in rejection(world.vault.write("ldap/rotate-role/web"))
    assert world.opens("alice", shown(world))


def test_overlapping_rotations_are_queued(world):
    take_over(world)

    async def overlap():
        return await asyncio.gather(
            *map(world.vault.fake.write, ["ldap/rotate-root", "ldap/rotate-role/web"] * 4, [{}] * 8, strict=False)
        )

    assert all(map(is_done, world.vault.run(overlap())))
    assert world.opens("alice", shown(world))


def test_a_busy_directory_is_asked_again(world, monkeypatch):
    monkeypatch.setattr(retries, "FIRST_PAUSE_SECONDS", 0)
    world.directory.busy_changes = 6

    assert is_done(take_over(world))
    assert world.opens("alice", shown(world))


# -- libraries --


@pytest.fixture
def library(world: World) -> World:
    fields = {"service_account_names": "svc1,svc2", "ttl": "1h", "max_ttl": "2h"}
    assert is_done(world.vault.write("ldap/library/team", fields))
    return world


def borrow(world: World, **more: object) -> tuple[str, str, str]:
    """Return the name, the password and the lease of an account that is borrowed."""
    response = world.vault.write("ldap/library/team/check-out", **more)
    assert isinstance(response, Response), response
    assert response.lease is not None
    return data_of(response)["service_account_name"], data_of(response)["password"], response.lease.lease_id


def available(world: World) -> dict[str, bool]:
    status = world.vault.data("ldap/library/team/status")
    return {name: each["available"] for name, each in status.items()}


def test_a_library_gives_its_accounts_new_passwords_at_once(library: World) -> None:
    assert not library.opens("svc1", "svc1-0")
    assert not library.opens("svc2", "svc2-0")
    assert library.vault.data("ldap/library/team") == {
        "disable_check_in_enforcement": False,
        "max_ttl": 7200,
        "service_account_names": ["svc1", "svc2"],
        "ttl": 3600,
    }
    assert library.vault.keys("ldap/library") == ["team"]


def test_an_account_is_lent_to_one_borrower_at_a_time(library: World) -> None:
    first, password, lease = borrow(library)
    second, _, _ = borrow(library)

    assert {first, second} == {"svc1", "svc2"}
    assert library.opens(first, password)
    assert lease.startswith("ldap/library/team/check-out/")
    rejected = rejection(library.vault.write("ldap/library/team/check-out"))
    assert rejected == "InvalidRequest: No service accounts available for check-out."
    status = library.vault.data("ldap/library/team/status")["svc1"]
    assert status.keys() == {"available", "borrower_client_token"}
    assert library.vault.fake.root not in status["borrower_client_token"]


def test_a_check_in_ends_the_password_and_the_old_lease_does_no_harm(library: World) -> None:
    name, password, lease = borrow(library)

    response = library.vault.write("ldap/library/team/check-in", {"service_account_names": [name]})

    assert data_of(response) == {"check_ins": [name]}
    assert not library.opens(name, password)
    assert available(library) == {"svc1": True, "svc2": True}
    assert "is already checked in" in rejection(library.vault.write("sys/leases/renew", {"lease_id": lease}))
    again, new_password, _ = borrow(library)
    assert again == name
    assert is_done(library.vault.write("sys/leases/revoke", {"lease_id": lease, "sync": True}))
    assert library.opens(name, new_password)
    assert not available(library)[name]


def test_a_loan_ends_with_its_lease(library: World) -> None:
    name, password, lease = borrow(library)
    renewed = library.vault.write("sys/leases/renew", {"lease_id": lease})
    assert isinstance(renewed, Response)

    library.pass_time(3601)

    library.wait(lambda: available(library)[name])
    assert not library.opens(name, password)


@pytest.mark.parametrize(("ttl", "expected"), [(60, 60), (7200, 3600), (0, 3600)])
def test_a_loan_can_be_shorter_than_the_library_says(library: World, ttl: int, expected: int) -> None:
    response = library.vault.write("ldap/library/team/check-out", {"ttl": ttl})

    assert isinstance(response, Response)
    assert response.lease is not None
    assert response.lease.duration_seconds == expected


def test_only_the_borrower_checks_in_unless_the_library_or_the_path_allows_it(library: World) -> None:
    name, _, _ = borrow(library)
    other = library.vault.new_token(policies=["root"]).client_token
    mine = {"service_account_names": [name]}

    rejected = rejection(library.vault.write("ldap/library/team/check-in", mine, token=other))
    nothing = library.vault.write("ldap/library/team/check-in", token=other)
    forced = library.vault.write("ldap/library/manage/team/check-in", token=other)

    assert rejected == f"InvalidRequest: \"{name}\" can't be checked in because it wasn't checked out by the caller"
    assert data_of(nothing) == {"check_ins": []}
    assert data_of(forced) == {"check_ins": [name]}
    borrow(library)
    library.vault.write("ldap/library/team", {"disable_check_in_enforcement": True})
    assert data_of(library.vault.write("ldap/library/team/check-in", mine, token=other)) == {"check_ins": [name]}


def test_several_accounts_are_checked_in_by_name(library: World) -> None:
    borrow(library)
    borrow(library)

    assert "must be provided" in rejection(library.vault.write("ldap/library/team/check-in"))
    both = library.vault.write("ldap/library/team/check-in", {"service_account_names": "svc2,svc1"})

    assert data_of(both) == {"check_ins": ["svc2", "svc1"]}
    assert available(library) == {"svc1": True, "svc2": True}


def test_an_account_is_in_a_library_once_however_it_is_written(world: World) -> None:
    assert is_done(world.vault.write("ldap/library/new", {"service_account_names": ["SVC1", "svc2", "svc1"]}))

    assert world.vault.data("ldap/library/new")["service_account_names"] == ["svc1", "svc2"]


def test_what_is_borrowed_cannot_leave_its_library(library: World) -> None:
    name, _, _ = borrow(library)
    others = [each for each in ("svc1", "svc2") if each != name]
    borrowed = f'InvalidRequest: "{name}" can\'t be deleted because it is currently checked out'

    assert rejection(library.vault.delete("ldap/library/team")) == borrowed
    assert rejection(library.vault.write("ldap/library/team", {"service_account_names": others})) == borrowed
    library.vault.write("ldap/library/team/check-in")
    assert is_done(library.vault.write("ldap/library/team", {"service_account_names": [*others, "svc3"]}))
    assert available(library) == {others[0]: True, "svc3": True}
    assert is_done(library.vault.delete("ldap/library/team"))
    assert is_done(take_over(library, username=name))


def test_a_change_that_fails_leaves_the_library_as_it_was(library: World) -> None:
    changed = library.vault.write("ldap/library/team", {"service_account_names": ["svc2", "svc3", "nobody"]})

    assert "expected one matching entry" in rejection(changed)
    assert library.vault.data("ldap/library/team")["service_account_names"] == ["svc1", "svc2"]
    assert available(library) == {"svc1": True, "svc2": True}
    assert library.opens("svc3", "svc3-0")
    assert is_done(take_over(library, username="svc3"))


def test_a_library_is_restored_if_no_password_has_changed(library):
    library.directory.rejections = 1

    assert "too old" in rejection(library.vault.write("ldap/library/team", {"service_account_names": "svc3"}))

    assert available(library) == {"svc1": True, "svc2": True}


def test_a_library_keeps_the_passwords_that_it_has_set_before_a_failure(world, monkeypatch):
    change, fields = Session.change, {"service_account_names": "svc1,svc2"}

    async def reject_the_next(*arguments):
        await change(*arguments)
        world.directory.rejections = 1

    monkeypatch.setattr(Session, "change", reject_the_next)

    assert "the library is stored" in rejection(world.vault.write("ldap/library/team", fields))
    assert available(world) == {"svc1": True, "svc2": False}
    assert is_done(world.vault.write("ldap/library/team", fields))
    assert all(world.opens(*borrow(world)[:2]) for _ in range(2))


def test_the_status_does_not_let_a_reader_test_guesses_of_a_token(library):
    borrow(library)
    borrow(library)

    assert len({each["borrower_client_token"] for each in library.vault.data("ldap/library/team/status").values()}) == 2


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({}, '"service_account_names" must be provided'),
        ({"service_account_names": [" "]}, "service account name must not be empty"),
        (
            {"service_account_names": ["svc3"], "ttl": 100, "max_ttl": 50},
            "max_ttl (50 seconds) may not be less than ttl",
        ),
        ({"service_account_names": [f"svc{number}" for number in range(300)]}, "at the most"),
    ],
)
def test_a_library_that_cannot_work_is_rejected(world: World, fields: dict[str, object], cause: str) -> None:
    assert cause in rejection(world.vault.write("ldap/library/new", fields))
    assert rejection(world.vault.list("ldap/library")).startswith("NotFound")


def test_a_library_that_is_absent_is_named(world: World) -> None:
    for path in ("check-out", "check-in"):
        assert rejection(world.vault.write(f"ldap/library/none/{path}")) == 'InvalidRequest: "none" doesn\'t exist'
    assert "doesn't exist" in rejection(world.vault.read("ldap/library/none/status"))
    assert rejection(world.vault.read("ldap/library/none")).startswith("NotFound")


def test_a_check_in_whose_response_was_lost_is_finished_by_itself(library: World) -> None:
    name, password, _ = borrow(library)
    library.directory.loses_responses = True
    assert "not confirmed" in rejection(library.vault.write("ldap/library/team/check-in"))
    assert not library.opens(name, password)
    assert not available(library)[name]
    library.directory.loses_responses = library.directory.is_away = False

    library.pass_time(10)

    library.wait(lambda: available(library)[name])
    assert library.opens(*borrow(library)[:2])
