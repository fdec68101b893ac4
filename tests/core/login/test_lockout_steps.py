"""Lockout in each step of a login, with a method that does what the test says. Two failures lock a name."""

import asyncio

import pytest

from conclave.core.login import lockout
from conclave.core.login.lockout import NAME_CHARACTERS_MAX, UNCOUNTED_NS, Existence, LockoutFields, Lockouts, tuned
from conclave.core.request.authorization import NeedsLeader
from conclave.core.routing.mounts import LockoutSettings
from conclave.core.state.mount_index import LOCKED_USERS
from conclave.crypto.primitives import hash_text
from conclave.sdk.engine import Login, Response, TokenParameters, operation
from conclave.sdk.errors import InvalidCredentials, InvalidRequest, PermissionDenied
from tests.support.entities import accessor_of, new_entity
from tests.support.fakes import data_of
from tests.support.scripted import Scripted, prepared, raising, scripted_client

KINDS = ["open", "open-later", "open-step"]
LONG = "x" * NAME_CHARACTERS_MAX


class Method(Scripted):
    """Only its provider knows the users."""

    @operation("open-read", read=True, authenticated=False)
    def read(self, ctx):
        """Run it where nothing may be changed."""
        return self.now(ctx)

    def login_alias(self, ctx, _path):
        return ctx.request.parameters().get("name", "")


class OwnUsers(Method):
    """It knows its users."""

    users = ()

    def knows_login(self, _ctx, alias):
        return alias in self.users


class Mount:
    """The method at `auth/s/`."""

    def __init__(self, vault, method):
        self.vault, self.method, self.lockouts = vault, method, vault.fake.pipeline.lockouts
        self.accessor, self.wait = accessor_of(vault, "s"), vault.fake.clock.advance
        self.tune(lockout_threshold=2)

    def tune(self, mount="s", **settings):
        data_of(self.vault.write(f"sys/auth/{mount}/tune", {"user_lockout_config": settings}))

    def send(self, script, name="bob", kind="open", mount="s"):
        """Return the type of a request's outcome."""
        self.method.script = script
        if kind == "open-read":
            return type(self.vault.read(f"auth/{mount}/{kind}", query={"name": name}, token=""))
        token = "" if kind.startswith("open") else self.vault.fake.root
        return type(self.vault.write(f"auth/{mount}/{kind}", {"name": name}, token=token))

    def fail(self, name="bob", times=2, script=None, **how):
        for _ in range(times):
            assert self.send(script or wrong(), name, **how) is InvalidCredentials

    def is_locked(self, name="bob", **how):
        """Tell it without a login, which would reset the count."""
        return {PermissionDenied: True, Response: False}[self.send(lambda _: Response(), name, **how)]

    def prepare(self, script, name="bob", mount="s"):
        """Return the name that the leader must check, or the type of the error."""
        self.method.script = script
        try:
            return prepared(self.vault, f"auth/{mount}/open-prepared", {"name": name}, token="").write.login
        except (NeedsLeader, InvalidCredentials) as error:
            return type(error)

    def add_other(self):
        """Enable the method at `auth/t/`, too, and return that accessor."""
        self.vault.run(self.vault.fake.mount("auth/t/", "scripted"))
        self.tune("t", lockout_threshold=2)
        return accessor_of(self.vault, "t")

    def state(self):
        """Return a view, the mount and its storage."""
        view = self.vault.fake.view()
        mount = view.router.auth_mounts[self.accessor]
        return view, mount, view.mount_storage(mount.uuid)

    def listed(self, accessor=""):
        return self.vault.run(self.lockouts.locked_names(self.vault.fake.view(), accessor))

    def stored(self):
        """Return the names that are locked for another leader."""
        return self.vault.run(Lockouts().locked_names(self.vault.fake.view())).get(self.accessor, [])

    def unlock(self, name="bob"):
        data_of(self.vault.write(f"sys/locked-users/{self.accessor}/unlock/{name}"))


def right(alias="bob"):
    return lambda _: Response(login=Login(alias, alias, TokenParameters()))


def wrong(*, user_exists=True):
    return raising(InvalidCredentials("no", user_exists=user_exists))


def identifying(names, then):
    return lambda ctx: ctx.identify(*names.split()) or then(ctx)


@pytest.fixture
def method(request):
    return getattr(request, "param", Method)()


@pytest.fixture
def mount(method):
    with scripted_client(method) as vault:
        yield Mount(vault, method)


with_own_users = pytest.mark.parametrize("method", [OwnUsers], indirect=True)


# -- settings --


def test_a_threshold_may_be_reset_but_not_be_negative():
    assert tuned(LockoutSettings(3), LockoutFields(lockout_threshold=0)) == LockoutSettings()
    with pytest.raises(InvalidRequest):
        tuned(None, LockoutFields(lockout_threshold=-1))


def test_the_apis_name_of_a_field_goes_before_that_of_the_command_line():
    sent = LockoutFields(lockout_counter_reset=1, lockout_counter_reset_duration=2)

    assert tuned(None, sent).counter_reset_seconds == 1


def test_by_default_five_failures_lock_for_fifteen_minutes():
    assert Lockouts().rules("userpass") == LockoutSettings(5, 900, 900, is_disabled=False)


def test_a_reload_takes_the_configuration_and_the_environment():
    lockouts = Lockouts()

    lockouts.use_settings_of(Lockouts({"all": LockoutSettings(7)}, is_disabled=True))

    assert lockouts.rules("userpass") == LockoutSettings(7, 900, 900, is_disabled=True)


def test_the_configuration_of_the_mounts_type_applies(mount):
    mount.lockouts.use_settings_of(Lockouts({"scripted": LockoutSettings(duration_seconds=10)}))
    mount.fail()

    mount.wait(10)

    assert not mount.is_locked()


def test_nothing_is_counted_while_the_lockout_is_disabled(mount):
    mount.tune(lockout_disable=True)
    mount.fail(times=3)

    mount.tune(lockout_disable=False)

    assert (mount.is_locked(), mount.lockouts.is_empty) == (False, True)


# -- which names --


@pytest.mark.parametrize("kind", KINDS)
def test_the_last_failure_is_stored_before_its_response(mount, kind):
    index = mount.vault.fake.replica.index
    mount.fail(times=1, kind=kind)
    assert (mount.is_locked(), mount.vault.fake.replica.index) == (False, index)

    mount.fail(times=1, kind=kind)

    assert (mount.stored(), mount.is_locked(kind=kind), mount.is_locked("eve")) == (["bob"], True, False)


def test_a_lockout_is_of_one_mount(mount):
    other = mount.add_other()

    mount.fail()

    assert not mount.is_locked(mount="t")
    assert [mount.lockouts.has_failures(each, "bob") for each in (mount.accessor, other)] == [True, False]


@pytest.mark.parametrize("kind", KINDS)
def test_a_request_without_a_name_is_not_counted(mount, kind):
    mount.fail("", 3, kind=kind)

    assert mount.lockouts.is_empty


@pytest.mark.parametrize("kind", ["now", "later"])
def test_a_request_with_a_token_counts_only_if_it_identifies_an_account(mount, kind):
    mount.fail(times=3, kind=kind)
    assert mount.lockouts.is_empty

    mount.fail("", script=identifying("bob", wrong()), kind=kind)

    assert (mount.is_locked(), mount.is_locked(kind=kind)) == (True, False)
    assert mount.send(identifying("bob", lambda _: Response()), kind=kind) is PermissionDenied


def test_a_method_without_lockouts_counts_no_account(mount, method):
    method.has_lockout = False

    mount.fail(times=3, script=identifying("bob", wrong()))

    assert mount.lockouts.is_empty


@pytest.mark.parametrize("kind", KINDS)
def test_a_failure_counts_only_for_the_first_name_of_the_account(mount, kind):
    mount.fail("typed", script=identifying("first second", wrong()), kind=kind)

    assert mount.listed() == {mount.accessor: ["first"]}
    assert mount.stored() == ["first"]


@pytest.mark.parametrize("kind", KINDS)
def test_each_name_of_an_account_can_lock_its_login(mount, kind):
    mount.fail("second")

    assert mount.send(identifying("first second", right()), kind=kind) is PermissionDenied


@pytest.mark.parametrize(("ignores_case", "locked"), [(True, "bob"), (False, "Bob")])
def test_the_alias_of_a_login_is_checked_in_the_methods_case(mount, method, ignores_case, locked):
    method.names_ignore_case = ignores_case

    mount.fail(locked)

    assert mount.send(right("Bob"), "robert") is PermissionDenied
    assert mount.send(right("BOB"), "robert") is (PermissionDenied if ignores_case else Response)


def test_the_alias_does_not_count_once_the_method_has_named_the_account(mount):
    mount.fail()

    assert mount.send(identifying("other", right("bob")), "robert") is Response


def test_long_names_are_counted_by_a_hash_of_the_whole_name(mount):
    for name in (LONG, LONG + "a"):
        mount.fail(name)

    assert mount.lockouts.has_failures(mount.accessor, LONG + "a")
    assert mount.stored() == sorted([LONG, hash_text(LONG + "a", "conclave-lockout")])
    assert [mount.is_locked(LONG + end) for end in ("", "a", "b")] == [True, True, False]
    mount.unlock(LONG + "a")
    assert not mount.is_locked(LONG + "a")


def test_a_lockout_is_stored_where_earlier_releases_have_it(mount):
    mount.fail()

    assert mount.state()[2].list("locked-users/") == [hash_text("bob", "conclave-lockout")]


# -- counting --


@pytest.mark.parametrize(("seconds", "is_locked"), [(9, True), (10, False)])
def test_failures_add_up_only_within_the_time_of_the_reset(mount, seconds, is_locked):
    mount.tune(lockout_counter_reset=10)
    mount.fail(times=1)

    mount.wait(seconds)
    mount.fail(times=1)

    assert mount.is_locked() == is_locked


@pytest.mark.parametrize("is_new_leader", [True, False])
def test_one_more_failure_soon_after_the_end_of_a_lockout_locks_again(mount, is_new_leader):
    mount.tune(lockout_duration=10)
    mount.fail()
    mount.wait(10)
    if is_new_leader:
        mount.lockouts.forget()

    mount.fail(times=1)

    assert (mount.is_locked(), mount.stored()) == (True, ["bob"])


@pytest.mark.parametrize("kind", KINDS)
def test_a_success_drops_the_failures_and_records_of_all_its_names_and_no_others(mount, kind):
    mount.tune(lockout_duration=10)
    for name in ("first", "typed", "eve"):
        mount.fail(name)
    mount.wait(10)

    assert mount.send(identifying("first", right()), "typed", kind) is Response

    mount.tune(lockout_duration=20)
    assert (mount.listed(), mount.stored()) == ({mount.accessor: ["eve"]}, ["eve"])


@pytest.mark.parametrize("is_new_leader", [True, False])
def test_a_rejected_login_does_not_extend_a_lockout(mount, is_new_leader):
    mount.tune(lockout_duration=10)
    mount.fail()
    if is_new_leader:
        mount.lockouts.forget()
    mount.wait(9)
    index = mount.vault.fake.replica.index

    assert (mount.send(wrong()), mount.vault.fake.replica.index) == (PermissionDenied, index)
    mount.wait(1)
    assert not mount.is_locked()


def test_a_read_is_locked_too_but_stores_nothing(mount):
    mount.fail(kind="open-read")

    assert (mount.is_locked(kind="open-read"), mount.stored()) == (True, [])


def test_a_login_in_a_read_leaves_the_record_of_an_ended_lockout_to_the_sweeper(mount):
    mount.fail()
    mount.wait(900)
    batch = Login("", "bob", TokenParameters(type="batch"))
    mount.send(lambda _: Response(login=batch), "eve")  # The first batch token stores the bound of its key.

    assert mount.send(lambda _: Response(login=batch), kind="open-read") is Response
    assert (mount.lockouts.is_empty, mount.state()[2].exists(LOCKED_USERS)) == (True, True)


def test_a_read_that_waits_counts_its_failures_but_stores_nothing(mount):
    async def later(ctx):
        wrong()(ctx)

    mount.fail(script=later, kind="open-read")

    assert (mount.is_locked(kind="open-read"), mount.stored()) == (True, [])


# -- guesses at the same time --


def overtaken(mount, result, meanwhile, names="bob"):
    """Return the type of the outcome of a login whose provider responds after `meanwhile`."""
    arrived, release = asyncio.Event(), asyncio.Event()

    async def slow(ctx):
        ctx.identify(*names.split())
        arrived.set()
        await release.wait()
        return result(ctx)

    async def begin():
        mount.method.script = slow
        login = asyncio.create_task(mount.vault.fake.write("auth/s/open-later", token=""))
        await arrived.wait()
        return login

    login = mount.vault.run(begin())
    meanwhile()
    release.set()
    return type(mount.vault.run(login))


@pytest.mark.parametrize("result", [right(), wrong()], ids=["right", "wrong"])
@pytest.mark.parametrize("names", ["bob", "first bob"])
def test_a_guess_that_began_before_the_lockout_gets_no_result_and_is_not_counted(mount, result, names):
    mount.tune(lockout_duration=10)

    assert overtaken(mount, result, lambda: mount.fail() or mount.wait(9), names) is PermissionDenied

    mount.wait(1)
    assert (mount.is_locked(), mount.lockouts.has_failures(mount.accessor, "first")) == (False, False)


def test_such_a_guess_stores_the_lockout_that_has_stopped_it(mount):
    assert overtaken(mount, wrong(), lambda: mount.fail(kind="open-read"), "first bob") is PermissionDenied

    assert mount.stored() == ["bob"]


@pytest.mark.parametrize("is_new_leader", [True, False])
def test_a_login_that_waits_for_a_second_factor_is_stopped_by_a_lockout_of_any_name(mount, is_new_leader):
    mount.tune(lockout_duration=10)
    mount.fail("once", 1)
    mount.fail()
    if is_new_leader:
        mount.lockouts.forget()

    def check(*names):
        mount.lockouts.check_unfinished(*mount.state()[:2], names)

    check("eve", "once")
    with pytest.raises(PermissionDenied):
        check("eve", "once", "bob")
    mount.wait(10)
    check("bob")


def test_such_a_login_is_stopped_by_a_lockout_that_is_only_in_memory(mount):
    mount.fail(script=wrong(user_exists=False))

    with pytest.raises(PermissionDenied):
        mount.lockouts.check_unfinished(*mount.state()[:2], ["bob"])


# -- names that need not exist --


@pytest.mark.parametrize(("user_exists", "logged"), [(True, ["bob"]), (None, ["(hidden)"]), (False, [])])
def test_a_name_is_locked_whatever_the_provider_tells_but_stored_and_logged_only_if_it_may_exist(
    mount, caplog, user_exists, logged
):
    mount.fail(script=wrong(user_exists=user_exists))

    assert (mount.is_locked(), mount.lockouts.has_failures(mount.accessor, "bob")) == (True, True)
    assert mount.stored() == ["bob"] * len(logged)
    assert [each.user for each in caplog.records if "locked out" in each.message] == logged


def test_failures_add_up_while_the_provider_changes_its_mind(mount):
    mount.tune(lockout_threshold=3)

    for user_exists in (True, None, False):
        mount.fail(times=1, script=wrong(user_exists=user_exists))

    assert mount.is_locked()


def test_a_name_with_an_alias_is_a_users(mount):
    new_entity(mount.vault, "s", "bob")

    mount.fail(script=wrong(user_exists=False))

    assert mount.stored() == ["bob"]


def test_doubtful_names_have_their_own_limits_in_memory_and_in_storage(mount, monkeypatch):
    monkeypatch.setattr(lockout, "NAMES_MAX", 2)
    monkeypatch.setitem(lockout.STORED_MAX, Existence.UNCERTAIN, 2)
    mount.lockouts.forget()
    mount.fail(times=1)

    for name, user_exists in zip("abcxyz", [None] * 3 + [False] * 3, strict=True):
        mount.fail(name, script=wrong(user_exists=user_exists))
    mount.fail(times=1)

    assert mount.stored() == ["a", "b", "bob"]
    assert mount.listed() == {mount.accessor: ["a", "b", "bob", "c", "y", "z"]}


def test_a_stored_lockout_is_renewed_even_at_the_limit(mount, monkeypatch):
    monkeypatch.setitem(lockout.STORED_MAX, Existence.KNOWN, 1)
    mount.tune(lockout_duration=10)
    mount.fail()
    mount.wait(10)

    mount.fail(times=1)

    assert mount.stored() == ["bob"]


@with_own_users
def test_an_unknown_name_is_locked_but_does_not_hinder_a_later_user(mount, method):
    mount.fail()
    assert (mount.is_locked(), mount.stored(), mount.lockouts.is_empty) == (True, [], False)

    method.users = ["bob"]

    assert not mount.lockouts.has_failures(mount.accessor, "bob")
    mount.fail(times=1)
    assert not mount.is_locked()


@with_own_users
@pytest.mark.parametrize("name", ["bob", "bob (unknown)"])
def test_an_unknown_name_is_unlocked_as_it_was_typed_or_listed(mount, name):
    mount.fail()

    mount.unlock(name)

    assert not mount.is_locked()


# -- prepared logins --


def test_a_prepared_request_names_the_one_user_that_the_leader_must_check(mount):
    mount.fail("eve")

    assert mount.prepare(right()) == mount.prepare(right(), "") == (mount.accessor, "bob")
    assert mount.prepare(lambda _: Response(), "") is None
    assert mount.prepare(right(), "robert") is NeedsLeader


def test_the_password_of_a_stored_lockout_is_not_tried_in_a_preparation(mount, method):
    mount.fail()

    assert (mount.prepare(right()), len(method.calls)) == (NeedsLeader, 2)


@pytest.mark.parametrize("name", ["bob", LONG + "a"], ids=["short", "long"])
def test_after_a_failed_preparation_only_that_user_is_left_to_the_leader(mount, name):
    other = mount.add_other()
    assert mount.prepare(wrong(), name) is InvalidCredentials
    mount.wait(UNCOUNTED_NS / 1e9)
    assert mount.prepare(wrong(), "eve") is mount.prepare(wrong(), "") is InvalidCredentials

    assert mount.prepare(right(name), name) is NeedsLeader
    assert mount.prepare(right("alice"), "alice") == (mount.accessor, "alice")
    assert mount.prepare(right(name), name, "t") == (other, name)


@pytest.mark.parametrize("later_failures", [[], ["eve"]])
def test_a_failed_preparation_is_forgotten_once_the_leader_must_have_counted_it(mount, later_failures):
    mount.prepare(wrong())

    mount.wait(UNCOUNTED_NS / 1e9 + 1)
    for name in later_failures:
        mount.prepare(wrong(), name)

    assert mount.prepare(right()) == (mount.accessor, "bob")


# -- operators and the sweeper --


def test_locked_names_are_listed_in_order_for_all_mounts_or_for_one(mount, monkeypatch):
    monkeypatch.setattr(lockout, "MERGED_AT_ONCE", 2)
    other = mount.add_other()
    for name in "ecdab":
        mount.fail(name, script=wrong(user_exists=False))
    mount.fail("once", 1)
    mount.fail(mount="t")

    assert mount.listed() == {mount.accessor: list("abcde"), other: ["bob"]}
    assert mount.listed(other) == {other: ["bob"]}


def test_a_listing_skips_a_lockout_that_is_deleted_meanwhile(mount, monkeypatch):
    mount.fail()
    paths = ["deleted", *mount.state()[2].list(LOCKED_USERS)]
    monkeypatch.setattr(lockout, "all_paths", lambda *_: paths)

    assert mount.stored() == ["bob"]


def test_an_unlock_is_of_one_name_at_a_mount_of_its_own_namespace(mount):
    mount.vault.write("sys/namespaces/team")
    for name in ("bob", "eve"):
        mount.fail(name)

    data_of(mount.vault.write(f"team/sys/locked-users/{mount.accessor}/unlock/bob"))
    mount.unlock("eve")

    assert (mount.listed(), mount.stored()) == ({mount.accessor: ["bob"]}, ["bob"])
    assert mount.lockouts.has_failures(mount.accessor, "bob")


@pytest.mark.parametrize(("seconds", "count"), [(9, 1), (10, 0)])
def test_the_sweeper_deletes_a_record_only_at_the_end_of_its_lockout(mount, seconds, count):
    mount.tune(lockout_duration=10)
    mount.fail()
    mount.wait(seconds)
    view, record, storage = mount.state()

    for path in ("deleted", *storage.list(LOCKED_USERS)):
        mount.lockouts.sweep(record, storage, LOCKED_USERS + path, view.now_ns)

    assert len(storage.list(LOCKED_USERS)) == count


@pytest.mark.parametrize(("duration", "reset"), [(10, 20), (20, 10)])
def test_failures_stay_in_memory_while_they_lock_or_count(mount, duration, reset):
    mount.tune(lockout_duration=duration, lockout_counter_reset=reset)
    mount.fail()
    mount.fail("eve", 1, wrong(user_exists=False))
    end_ns = mount.state()[0].now_ns + 20 * 10**9

    assert [mount.lockouts.forget_expired(each) for each in (end_ns - 1, end_ns)] == [0, 2]
    assert mount.lockouts.is_empty
