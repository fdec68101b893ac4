"""The database engine, with a real PostgreSQL. The source stops after the snapshot."""

import datetime as dt
import time
from types import SimpleNamespace

import pytest

from tests.e2e.importing.accounts import RAW, renew, revoke, store, stored
from tests.e2e.importing.moves import PRODUCTS, started_move
from tests.support.harness import wait_until
from tests.support.servers import postgres_server

pytestmark = pytest.mark.suite("import")
CREATE = """CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}'"""
FAREWELL = ["INSERT INTO farewells VALUES ('{{name}}')", 'DROP ROLE "{{name}}"']
PAST = "2020-01-01T00:00:00Z"


def connect(w, name, **fields):
    w.pg.ask(f"CREATE ROLE {name} SUPERUSER LOGIN PASSWORD 'first'")
    usual = {"plugin_name": "postgresql-database-plugin", "connection_url": w.pg.url(), "allowed_roles": "*"}
    w.source.write(f"db/config/{name}", **usual | {"username": name, "password": "first"} | fields)


def static(w, name, **fields):
    w.pg.ask(f"CREATE ROLE {name} LOGIN")
    w.source.write(f"db/static-roles/{name}", db_name="owner", username=name, **fields)


def fill(w):
    source = w.source
    source.write("sys/mounts/db", type="database")
    w.pg.ask("CREATE TABLE farewells (name text)")
    connect(w, "owner", max_open_connections=7, username_template="x_{{random 9}}", max_connection_lifetime="1m")
    source.write("db/rotate-root/owner")
    source.write("db/roles/app", db_name="owner", creation_statements=CREATE, default_ttl="1h", max_ttl="9h")
    source.write("db/roles/gone", db_name="owner", creation_statements=CREATE, revocation_statements=FAREWELL)
    w.leases = {name: source.call("GET", f"db/creds/{name}") for name in ("app", "gone")}
    source.call("DELETE", "db/roles/gone")
    w.static = ["daily", "changed"]
    static(w, "daily", rotation_period="24h")
    static(w, "changed", rotation_period="24h")
    changed = stored(source, "db", "static-role/changed")["static_account"]
    store(source, "db", "static-role/changed", static_account=changed | {"last_vault_rotation": w.an_hour_ago})
    source.write("db/static-roles/changed", username="changed", rotation_period="48h")
    if w.move.product == "vault":
        static(w, "weekly", rotation_schedule="0 3 * * SAT", rotation_window="2h")
        w.static.append("weekly")


def fill_unfinished(w):
    """Leave what a crash between the database's change and the source's own write leaves."""
    connect(w, "crashed")
    w.source.write("db/roles/later", db_name="crashed", creation_statements=CREATE)
    w.pg.ask("ALTER ROLE crashed PASSWORD 'second'")
    data = {"ConnectionName": "crashed", "UserName": "crashed", "OldPassword": "first", "NewPassword": "second"}
    store(w.source, "db", "wal/1", type="rotateRootWALKey", data=data, created_at=2**32)
    for name in ("pending", "outdated", "overdue"):
        static(w, name, rotation_period="24h")
    since = w.source.read("db/static-roles/pending")["last_vault_rotation"]
    for name, rotated in {"pending": since, "outdated": PAST}.items():
        data = {"role_name": name, "username": name, "new_password": "from-the-log", "last_vault_rotation": rotated}
        store(w.source, "db", f"wal/{name}", type="staticRotationKey", data=data, created_at=2**32)
    overdue = stored(w.source, "db", "static-role/overdue")["static_account"]
    times = {"last_vault_rotation": PAST, "next_vault_rotation": "2020-01-02T00:00:00Z"}
    store(w.source, "db", "static-role/overdue", static_account=overdue | times)
    w.static.append("outdated")


def fill_odd(w):
    source = w.source
    connect(w, "texts", disable_escaping="false", max_open_connections="3", tls=True)
    connect(w, "scheduled")
    store(source, "db", "config/scheduled", rotation_period=3600 * 10**9)
    connect(w, "unusable", connection_url=w.pg.url() + "&connect_timeout=soon", verify_connection=False)
    mysql = {
        "plugin_name": "mysql-database-plugin",
        "connection_url": f"u:{{{{password}}}}@tcp(127.0.0.1:{w.pg.port})/",
    }
    source.write("db/config/mysql", **mysql, password="first", verify_connection=False)
    source.write("db/roles/keys", db_name="owner", creation_statements=CREATE, credential_type="rsa_private_key")
    static(w, "local", rotation_period="24h")
    schedule = {
        "rotation_period": 0,
        "rotation_schedule": "0 3 1 1 *",
        "next_vault_rotation": "2100-01-01T03:00:00+01:00",
    }
    store(
        source,
        "db",
        "static-role/local",
        static_account=stored(source, "db", "static-role/local")["static_account"] | schedule,
    )
    connect(w, "other")
    source.write("db/roles/other", db_name="other", creation_statements=CREATE)
    w.leases["other"] = source.call("GET", "db/creds/other")
    store(source, "db", "config/other", plugin_name="oracle-database-plugin")


@pytest.fixture(scope="module", params=PRODUCTS)
def w(request, tmp_path_factory):
    with postgres_server() as pg, started_move(tmp_path_factory.mktemp("move"), request.param, RAW) as move:
        w = SimpleNamespace(pg=pg, move=move, source=move.source, target=move.target)
        w.an_hour_ago = (dt.datetime.now(dt.UTC) - dt.timedelta(hours=1)).strftime("%Y-%m-%dT%H:%M:%SZ")
        fill(w)
        fill_unfinished(w)
        fill_odd(w)
        paths = ["config/owner", "config/mysql", "roles/app", "static-creds/overdue"]
        paths += [f"static-{kind}/{name}" for kind in ("roles", "creds") for name in w.static]
        w.before = {path: w.source.read(f"db/{path}") for path in paths}
        w.read_at = time.time()
        w.source.write("db/roles/brief", db_name="owner", creation_statements=CREATE, default_ttl=3)
        w.leases["brief"] = w.source.call("GET", "db/creds/brief")
        move.save()
        w.source.stop()
        move.save = lambda: None
        move.run()
        yield w


def accepts(w, credentials):
    return w.pg.ask("SELECT 1", (credentials["username"], credentials["password"])) == "1"


def exists(w, leased):
    return w.pg.ask(f"SELECT count(*) FROM pg_roles WHERE rolname = '{leased['data']['username']}'") != "0"


def test_settings_passwords_and_times_are_the_same(w):
    for path in w.before.keys() - {"static-creds/overdue"}:
        old, new = dict(w.before[path]), w.target.read(f"db/{path}")
        if "ttl" in old:
            assert new["ttl"] + time.time() == pytest.approx(old.pop("ttl") + w.read_at, abs=60), path
        assert {name: new.get(name) for name in old} == old, path


def test_static_passwords_still_work(w):
    assert all(accepts(w, w.before[f"static-creds/{name}"]) for name in w.static)


def test_an_overdue_password_is_rotated(w):
    old = w.before["static-creds/overdue"]["password"]
    wait_until(lambda: w.target.read("db/static-creds/overdue")["password"] != old, "it is rotated")
    assert accepts(w, w.target.read("db/static-creds/overdue"))


def test_an_unfinished_rotation_is_finished(w):
    wait_until(lambda: w.target.read("db/static-creds/pending")["password"] == "from-the-log", "it is finished")
    assert accepts(w, w.target.read("db/static-creds/pending"))


@pytest.mark.parametrize("role", ["app", "later"])
def test_a_rotated_root_password_creates_accounts(w, role):
    assert accepts(w, w.target.read(f"db/creds/{role}"))


def test_a_lease_is_renewed_and_revoked_in_the_database(w):
    leased = w.leases["app"]
    query = f"SELECT rolvaliduntil > now() + '4h' FROM pg_roles WHERE rolname = '{leased['data']['username']}'"

    assert renew(w.target, leased, 18_000) == 18_000
    assert w.pg.ask(query) == "t"
    assert accepts(w, leased["data"])
    revoke(w.target, leased)
    assert not exists(w, leased)


def test_a_lease_without_its_role_is_revoked_with_the_old_statements(w):
    revoke(w.target, w.leases["gone"])

    assert w.pg.ask("SELECT name FROM farewells") == w.leases["gone"]["data"]["username"]
    assert not exists(w, w.leases["gone"])


def test_an_expired_lease_loses_its_account(w):
    wait_until(lambda: not exists(w, w.leases["brief"]), "the account is deleted")


def test_settings_that_were_written_as_text_keep_their_meaning(w):
    details = w.target.read("db/config/texts")["connection_details"]
    assert (details["disable_escaping"], details["max_open_connections"]) == (False, 3)


def test_an_unusable_connection_keeps_its_password_for_a_correction(w):
    w.target.write("db/config/unusable", connection_url=w.pg.url(), verify_connection=True)


def test_the_report_names_all_that_differs(w):
    causes = {
        "db/config/other": "no plugin oracle-database-plugin",
        "db/roles/other": "its connection 'other' is not imported",
        "db/roles/keys": "no keys",
        "db/config/scheduled": "its rotation schedule waits",
        "db/static-roles/local": "another time zone",
        "db/config/texts": "connection_details.tls",
        "db/config/unusable": "connect_timeout",
    }
    findings = w.move.findings("")
    (lease,) = (reason for path, reason in findings.items() if w.leases["other"]["lease_id"] in path)

    assert "its connection 'other' is not imported" in lease
    assert {path for path in findings if path.startswith("db/") and "/creds/other" not in path} == causes.keys()
    assert all(cause in findings[path] for path, cause in causes.items())
    assert "first" not in str(w.move.report)
