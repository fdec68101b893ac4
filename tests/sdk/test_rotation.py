"""The outcomes of a rotation, seen through the database engine with a database in memory."""

import asyncio
from types import SimpleNamespace

import pytest

from conclave.sdk import InvalidRequest, Unavailable
from conclave.sdk.databases import NotReached, Rejected
from conclave.sdk.rotation import SETTLE_SECONDS, UNVERIFIED
from conclave.testing.contract.server import TrialServer
from tests.plugins.sample import Folder

ROTATE, CREDS = "database/rotate-role/app", "database/static-creds/app"
ERRORS = {"reject": Rejected, "unsent": NotReached, "cut before": Unavailable}


@pytest.fixture
def system():
    """`faults` applies to the next changes, `always` to later ones. `logins` is "checked", "trusted" or "denied"."""
    return SimpleNamespace(
        passwords={"keeper": "first"}, faults=[], always="", sent=[], logins="checked", denied=0, tried=[]
    )


@pytest.fixture
def vault(system):
    class Memory(Folder):
        def __init__(self, settings):
            self.settings = settings

        async def verify(self):
            logins = system.logins if self.settings.is_static else "checked"
            for password in self.settings.passwords:
                system.tried.append(password)
                if logins == "trusted" or (
                    logins == "checked" and password == system.passwords[self.settings.username]
                ):
                    return password
                system.denied += 1
            raise NotReached("denied")

        async def set_password(self, name, password, _statements):
            fault = system.faults.pop(0) if system.faults else system.always
            system.sent.append(password)
            if fault in ERRORS:
                raise ERRORS[fault](fault)
            if fault == "no effect":
                return
            if password == system.passwords.get(name):
                raise Rejected("the password is in the history")
            system.passwords[name] = password
            if fault == "cut after":
                raise Unavailable(fault)
            if fault:
                await fault()

    with TrialServer(databases={"memory-database-plugin": Memory}) as server:
        server.mount("database")
        login = {"username": "keeper", "password": "first", "allowed_roles": "*"}
        server.write("database/config/db", {"plugin_name": "memory-database-plugin"} | login)
        server.write("database/static-roles/app", {"db_name": "db", "username": "app", "rotation_period": "24h"})
        yield server


def served(vault):
    return vault.read(CREDS).data["password"]


def leave_unknown(vault):
    with pytest.raises(Unavailable):
        vault.write(ROTATE)
    with pytest.raises(Unavailable, match="valid password is unknown"):
        served(vault)


@pytest.mark.parametrize("fault", ["reject", "unsent"])
def test_a_change_without_an_effect_leaves_the_old_password_served(vault, system, fault):
    before, system.always = served(vault), fault

    with pytest.raises((InvalidRequest, Unavailable), match=fault):
        vault.write(ROTATE)

    assert (served(vault), system.denied) == (before, 0)


@pytest.mark.parametrize(
    ("fault", "logins"), [("cut after", "checked"), ("cut before", "trusted"), ("cut before", "denied")]
)
def test_the_request_finishes_an_unconfirmed_change(vault, system, fault, logins):
    before, system.faults, system.logins = served(vault), [fault], logins

    vault.write(ROTATE)

    assert served(vault) == system.passwords["app"] != before


@pytest.mark.parametrize("repeat", ["reject", "unsent"])
@pytest.mark.parametrize("arrived", [0, 1])
def test_a_failed_repeat_says_nothing_about_the_first_call(vault, system, repeat, arrived):
    system.faults, system.always = ["cut before"], repeat
    leave_unknown(vault)

    system.passwords["app"] = system.sent[arrived]
    vault.advance(SETTLE_SECONDS)

    assert served(vault) == system.passwords["app"]


def test_a_new_leader_expects_a_late_call(vault, system):
    system.faults, system.always = ["cut before"], "reject"
    leave_unknown(vault)
    vault.fail_over()
    vault.advance(SETTLE_SECONDS)

    system.passwords["app"] = system.sent[-1]
    vault.advance(SETTLE_SECONDS)

    assert served(vault) == system.passwords["app"]


def test_an_account_with_a_history_and_no_login_from_here_gets_a_third_password(vault, system):
    system.faults, system.logins = ["cut after"], "denied"
    leave_unknown(vault)

    vault.advance(SETTLE_SECONDS)

    assert served(vault) == system.passwords["app"]


def test_probes_do_not_lock_an_account(vault, system):
    system.always, system.logins = "cut before", "denied"
    leave_unknown(vault)

    for _ in range(10):
        vault.advance(60)

    assert system.denied == 2


def test_no_new_password_is_sent_while_an_earlier_one_may_still_arrive(vault, system):
    began_ns, system.faults = vault.now_ns, ["cut before"]

    vault.write(ROTATE)
    vault.write(ROTATE)

    assert vault.now_ns - began_ns >= SETTLE_SECONDS * 10**9


def test_a_read_waits_for_a_running_rotation(vault, system):
    reads = []

    async def start_read():
        reads.append(asyncio.create_task(vault.outcome("GET", CREDS, None)))
        await asyncio.sleep(0)

    system.faults = [start_read]

    vault.write(ROTATE)

    assert vault.run(asyncio.wait_for(reads[0], None)).data["password"] == system.passwords["app"]


def test_a_password_is_archived_before_it_is_set(vault, system, tmp_path):
    fake, unarchived = vault._running.fake, []
    archives = fake.node.archives
    archives.allowed_paths = [tmp_path]
    fields = {"storage_type": "local", "path_prefix": str(tmp_path), "interval": "1h", "sync_interval": "1h"}
    vault.write("sys/storage/raft/snapshot-auto/config/main", fields)

    async def measure():
        unarchived.append(fake.overlay.applied_index - (await archives.archiver.status("main")).head.last.index)

    system.faults = [measure]
    vault.write(ROTATE)

    assert unarchived == [0]


@pytest.mark.parametrize(("fault", "logins"), [("no effect", "checked"), ("", "denied")])
def test_a_password_that_does_not_log_in_is_tried_once_and_served_with_a_warning(vault, system, caplog, fault, logins):
    system.always, system.logins = fault, logins

    assert vault.write(ROTATE).warnings == vault.write(ROTATE).warnings == [UNVERIFIED]
    vault.fail_over()
    vault.advance(86_401)
    assert (served(vault), system.denied, caplog.messages.count(UNVERIFIED)) == (system.sent[-1], 1, 3)

    system.always, system.logins = "", "checked"
    vault.write("database/static-roles/app", {"rotation_period": "24h"})
    assert vault.read(CREDS).warnings == [UNVERIFIED]
    assert not vault.write(ROTATE).warnings
    assert not vault.read(CREDS).warnings


@pytest.mark.parametrize("fault", ["no effect", "cut before"])
def test_a_new_address_does_not_get_the_current_password(vault, system, fault):
    before, system.passwords["keeper"] = served(vault), "second"
    vault.advance(1)
    vault.write("database/config/db", {"host": "other", "password": "second"})
    vault.write("database/rotate-root/db")
    system.faults, system.tried = [fault], []

    vault.write(ROTATE)

    assert before not in system.tried
