"""An agent with the addresses of both clusters, and its account in a real PostgreSQL."""

import pytest

from conclave.agent.errors import SECONDARY
from conclave.client.errors import Rejected
from tests.agent.stand import LISTENER, Agents, upstream
from tests.e2e.backup.archives import write
from tests.e2e.replication.regions import catch_up, dr, paired
from tests.support.harness import wait_until
from tests.support.servers import postgres_server

pytestmark = [pytest.mark.servers, pytest.mark.long]
TTL_SECONDS = 24
"""The last third must suffice for a promotion."""
CREATE = """CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}';"""
ACCOUNTS = "SELECT rolname FROM pg_roles WHERE rolname LIKE 'v-%'"
TEMPLATE = '{{ with secret "db/creds/app" }}{{ .LeaseID }} {{ .Data.username }} {{ .Data.password }}{{ end }}'


@pytest.fixture
def agents(tmp_path):
    started = Agents(tmp_path)
    yield started
    started.stop()


def start_agent(agents, database, primary, secondary):
    username, password = database.ADMIN
    connection = {"plugin_name": "postgresql-database-plugin", "connection_url": database.url(), "allowed_roles": "*"}
    write(primary, "sys/mounts/db", type="database")
    write(primary, "db/config/pg", username=username, password=password, **connection)
    write(primary, "db/roles/app", db_name="pg", creation_statements=CREATE, default_ttl=TTL_SECONDS)
    write(primary, "sys/policies/acl/app", policy='path "db/creds/app" { capabilities = ["read"] }')
    write(primary, "sys/auth/userpass", type="userpass")
    write(primary, "auth/userpass/users/app", password="secret", token_policies="app", token_ttl=TTL_SECONDS)
    (agents.directory / "password").write_text("secret")
    method = {"type": "userpass", "config": {"username": "app", "password_file_path": "password"}}
    agents.start(
        vault={"addresses": [secondary.leader().address, primary.leader().address]},
        auto_auth={"method": [method], "sink": [{"type": "file", "config": {"path": "token"}}]},
        template=[{"contents": TEMPLATE, "destination": "account"}],
        listener=[LISTENER],
        api_proxy={"use_auto_auth_token": True},
    )


@pytest.mark.parametrize(
    "lose", [lambda it: it.leader().end(), lambda it: dr(it, "primary/demote")], ids=["disaster", "switchover"]
)
def test_an_agent_keeps_its_token_and_account_until_the_new_primary_ends_the_lease(tmp_path, agents, lose):
    with postgres_server() as database, paired(tmp_path) as (primary, secondary):
        start_agent(agents, database, primary, secondary)
        token, account = agents.wait_for("token", ".+"), agents.wait_for("account", ".+")
        lease_id, username, password = account.split()
        proxy = upstream(f"http://{agents.place()}")
        catch_up(secondary, primary)

        lose(primary)
        for path in ("auth/token/renew-self", "sys/leases/renew"):
            agents.wait_for("log", f"renewal failed.*{path}")
        with pytest.raises(Rejected, match=f"503 {SECONDARY}"):
            proxy.call("GET", "auth/token/lookup-self")
        dr(secondary, "secondary/promote")

        def are_renewed():
            lease = write(secondary, "sys/leases/lookup", lease_id=lease_id)["data"]
            return lease["last_renewal"] and proxy.call("GET", "auth/token/lookup-self")["data"].get("last_renewal")

        wait_until(are_renewed, "the new primary renews both", poll_seconds=0.1)
        assert (agents.text("token"), agents.text("account")) == (token, account)
        assert database.ask(ACCOUNTS, (username, password)) == username
        agents.stop()
        write(secondary, "sys/leases/renew", lease_id=lease_id, increment=1)
        wait_until(lambda: not database.ask(ACCOUNTS), "the account is dropped", poll_seconds=0.2)
