import pytest

from conclave.cli.run.selections import selection_of
from conclave.cli.run.sources import Sources
from conclave.cli.run.variables import merged
from conclave.client.api import Client
from conclave.client.settings import Settings

DENIED = {"errors": ["permission denied"]}
NO_PROGRAM = "/no/such/program"
"""Starting it has an exit code of its own, and does not replace the process of the tests."""


def read(runs, *paths, warn=lambda _: None):
    sources = Sources(Client(Settings(runs.server.address)), [], warn)
    sources.read_all([selection_of(path) for path in paths])
    return merged(sources.variables(sources.readings))


@pytest.mark.parametrize("path", ["secret/app", "/secret//app/", "secret/data/app"])
def test_a_secret_is_found_in_each_spelling(runs, path):
    runs.set("GET secret/data/data/app", DENIED, 403)

    assert read(runs, path) == {b"PASSWORD": b"hunter2"}


def test_a_folder_named_data_is_read_as_kv_get_does_and_a_later_path_wins(runs):
    runs.secret("data/app", PASSWORD="inner")

    assert read(runs, "secret/app", "secret/data/app") == {b"PASSWORD": b"inner"}


@pytest.mark.parametrize(
    ("status", "body", "code", "message"),
    [
        (404, {"errors": []}, 2, "No value found at secret/data/app"),
        (404, {"data": {"data": None, "metadata": {"version": 1}}}, 2, "is deleted"),
        (200, {"wrap_info": {"token": "t"}}, 2, "Add -wait-for-approval"),
        (403, DENIED, 2, "permission denied"),
        (200, {"data": {"data": {"LD_PRELOAD": "x"}}}, 1, "-allow=LD_PRELOAD"),
        (200, {"data": {"data": {}}}, 127, "Error starting /no/such/program"),
    ],
)
def test_a_failure_starts_nothing_and_revokes_earlier_leases(runs, shell, status, body, code, message):
    runs.set("GET secret/data/app", body, status)

    done = shell("run", "-path=db/creds/app", "-path=secret/app", NO_PROGRAM)

    assert (done.code, runs.revoked) == (code, ["1"])
    assert message in done.err


def test_a_lease_that_expires_during_a_later_read_starts_nothing(runs, shell):
    runs.account(1, seconds=1e-6)

    assert "db/creds/app has expired" in shell("run", "-path=db/creds/app", "-path=secret/app", NO_PROGRAM).err


def test_the_lease_of_a_rejected_secret_is_revoked_also_after_an_election(runs, shell):
    runs.account(1, data={"PATH": "x"})
    runs.server.responses["PUT /v1/sys/leases/revoke/db/creds/app/1"].insert(0, (503, {"errors": ["no leader"]}, {}))

    done = shell("run", "-mount=db", "-path=creds/app", NO_PROGRAM)

    assert (done.code, runs.revoked, "not revoked" in done.err) == (1, ["1", "1"], False)


@pytest.mark.parametrize(("status", "warns"), [(200, False), (400, True)])
def test_a_lease_that_may_not_be_revoked_is_shortened_to_a_second(runs, shell, status, warns):
    runs.set("PUT sys/leases/revoke/db/creds/app/1", DENIED, 403)
    runs.set("PUT sys/leases/revoke", DENIED, 403)
    runs.set("PUT sys/leases/renew", {"lease_duration": 1}, status)

    done = shell("run", "-path=db/creds/app", NO_PROGRAM)

    assert runs.server.seen[-1].body == {"lease_id": "db/creds/app/1", "increment": 1}
    assert ("not revoked" in done.err) == warns


@pytest.mark.parametrize(("status", "warns"), [(200, False), (403, True)])
def test_either_right_revokes_and_a_missing_one_is_named(runs, shell, status, warns):
    runs.set("PUT sys/leases/revoke/db/creds/app/1", DENIED, 403)
    runs.set("PUT sys/leases/revoke", {}, status)

    done = shell("run", "-path=db/creds/app", NO_PROGRAM)

    assert ('needs "update" at sys/leases/revoke/db/creds/app/*' in done.err) == warns


@pytest.mark.parametrize(
    "flags", ["", "-path=/", "-path=a -interval=1s", "-path=a -watch -interval=0", "-path=a -wrap-ttl=1m"]
)
def test_wrong_flags_send_no_request(shell, flags):
    assert (shell("run", *flags.split(), NO_PROGRAM).code, shell.server.seen) == (1, [])


@pytest.mark.parametrize(
    ("options", "names"),
    [
        ("prefix=A_", b"A_db.url A_2fa"),
        ("names=upper", b"DB_URL _2FA"),
        ("prefix=a-&names=upper&rename=2fa:code", b"A_DB_URL code"),
        ("rename=db.url:A,2fa:B", b"A B"),
        ("rename=db.url:A&rename=2fa:B", b"A B"),
    ],
)
def test_options_name_the_variables(runs, options, names):
    runs.secret("app", **{"db.url": "", "2fa": ""})

    assert list(read(runs, f"secret/app?{options}")) == names.split()


@pytest.mark.parametrize(
    ("flag", "message"),
    [
        ("-path=secret/app?prefx=A_", 'Did you mean "prefix"'),
        ("-path=secret/app?prefix=A_&verson=1", 'Did you mean "version"'),
        ("-path=secret/app?prefix=A_,version=1", '"&" between options'),
        ("-path=secret/app?version=-1", "version=3"),
        ("-path=secret/app?version", "version=3"),
        ("-path=secret/app?rename=a=b", "username:PGUSER"),
        ("-path=secret/app?rename=a:B,a:C", "given twice"),
        ("-path=secret/*?version=1", "a folder has no version"),
        ("-path=secret/app?prefix=*_", "needs a folder"),
        ("-template=URL", "NAME=TEXT"),
        ("-template=URL={{password}}", "{{.name}}"),
        ("-template=PATH={{.username}}", "-allow=PATH"),
    ],
)
def test_wrong_syntax_creates_no_account(runs, shell, flag, message):
    done = shell("run", "-path=db/creds/app", flag, NO_PROGRAM)

    assert (done.code, runs.count("db/creds/app")) == (1, 0)
    assert message in done.err


@pytest.mark.parametrize(
    ("key", "options", "message"),
    [
        ("PRELOAD", "prefix=LD_", "-allow=LD_PRELOAD"),
        ("ld.preload", "names=upper", "-allow=LD_PRELOAD"),
        ("PATH", "rename=PATH:PLACE", "Error starting"),
        ("password", "rename=pasword:A", 'Did you mean "password"'),
    ],
)
def test_names_are_judged_after_renaming(runs, shell, key, options, message):
    runs.secret("app", **{key: "x"})

    assert message in shell("run", f"-path=secret/app?{options}", NO_PROGRAM).err


def test_a_collision_and_a_name_that_shells_drop_get_warnings_without_values(runs):
    runs.secret("other", **{"PASSWORD": "hunter3", "db-key": "hunter4"})
    warnings = []

    read(runs, "secret/app", "secret/other", warn=warnings.append)
    read(runs, "secret/app", "secret/app", "secret/other?override=true&names=upper", warn=pytest.fail)

    assert 'of secret/other replaces the key "PASSWORD" of secret/app' in warnings[0]
    assert "db-key. End the path with ?names=upper" in warnings[1]
    assert "hunter" not in str(warnings)


@pytest.mark.parametrize(("engine", "message"), [("kv", "more than 256"), ("database", "only a key/value engine")])
def test_a_huge_folder_or_one_of_accounts_is_rejected(runs, shell, engine, message):
    runs.set("GET sys/internal/ui/mounts/db/creds/*", {"data": {"path": "db/", "type": engine}})
    runs.set("GET db/creds/?list=true", {"data": {"keys": ["app"] * 257}})

    assert message in shell("run", "-path=db/creds/*", NO_PROGRAM).err


def test_a_secret_named_like_a_folder_needs_no_right_to_list(runs):
    runs.secret("hosts/*", KEY="value")
    runs.set("GET secret/metadata/hosts/?list=true", DENIED, 403)

    assert read(runs, "secret/hosts/*") == {b"KEY": b"value"}
