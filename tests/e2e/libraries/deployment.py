"""Three nodes with TLS and audit behind nginx, and a PostgreSQL that records who queries it, set up as the guides say."""

import json
import re
from contextlib import ExitStack, contextmanager

from conclave.client.api import Client
from conclave.client.settings import Settings
from tests.support.harness import Authority, Cluster, environment, free_ports, wait_until
from tests.support.manual import DOCS, administrator, blocks_of, follow
from tests.support.nginx import nginx_in, running_nginx
from tests.support.servers import postgres_server

SET_UP, APPROLE_VARIABLES, POD_VARIABLES = (each.commands for each in blocks_of("guides/clients/applications.md"))
TTL_SECONDS = 30
"""Go's watcher may leave only a tenth of this for a login and a new account."""
LEASE_SECONDS_MAX, TOKEN_SECONDS_MAX = 50, 70
PASSWORD_LETTERS = "JQXZ"
"""Those of database passwords, so that a test recognises one."""
_RECORD_QUERIES = """
    CREATE TABLE queries (application text, account text, at timestamptz);
    CREATE FUNCTION record() RETURNS SETOF text SECURITY DEFINER LANGUAGE sql AS $$
        INSERT INTO queries VALUES (current_setting('application_name'), session_user, now());
        SELECT '' WHERE false $$;
    DROP TABLE products;
    CREATE VIEW products AS SELECT * FROM record();
    SELECT 'done'
"""


class Deployment:
    def __init__(self, directory, cluster, database, address):
        self.directory, self.cluster, self.database = directory, cluster, database
        ca_cert = str(directory / "ca.pem")
        self.variables = environment(directory, VAULT_ADDR=address, VAULT_CACERT=ca_cert, PGPORT=str(database.port))
        self.token = administrator(address, cluster.token, ca_cert)
        self.api = Client(Settings(address, self.token, ca_cert=ca_cert))

    def set_up(self):
        script = "".join(each.commands for each in blocks_of("guides/secrets/databases.md")[:3]) + SET_UP
        for shown, used in {
            "db.example.com:5432": f"127.0.0.1:{self.database.port}",
            "default_ttl=1h max_ttl=24h": f"default_ttl={TTL_SECONDS} max_ttl={LEASE_SECONDS_MAX}",
            "token_ttl=1h token_max_ttl=72h": f"token_ttl={TTL_SECONDS} token_max_ttl={TOKEN_SECONDS_MAX}",
        }.items():
            assert shown in script
            script = script.replace(shown, used)
        user, password = self.database.ADMIN
        self.administer(script, PGHOST="127.0.0.1", PGUSER=user, PGPASSWORD=password)
        assert self.database.ask(_RECORD_QUERIES) == "done"
        policy = f'length = 20\nrule "charset" {{ charset = "{PASSWORD_LETTERS}" }}'
        self.api.write("sys/policies/password/known", {"policy": policy})
        self.api.write("database/config/shop", {"password_policy": "known"})

    def administer(self, script, **more):
        return follow(script, self.variables | {"VAULT_TOKEN": self.token} | more).stdout

    def variables_for(self, name, more=""):
        """Return the variables of the guide, without the administrator's token. The audit log will have the name."""
        script = APPROLE_VARIABLES.replace("/secret-id)", f"""/secret-id metadata='{{"application": "{name}"}}')""")
        printed = self.administer(script.replace("db.example.com", "127.0.0.1") + more + "unset VAULT_TOKEN; env -0")
        return dict(each.split("=", 1) for each in printed.split("\0") if each)

    @contextmanager
    def refusing(self, *paths):
        """Let the proxy respond to these paths with 503."""
        markers = [self.directory / "refused/v1" / path for path in paths]
        for marker in markers:
            marker.parent.mkdir(parents=True, exist_ok=True)
            marker.touch()
        try:
            yield
        finally:
            for marker in markers:
                marker.unlink()

    def responses(self):
        """Return the responses in the audit logs of all nodes, in the order of time."""
        lines = [line for log in self.directory.glob("audit-*.log") for line in log.read_text().split("\n")[:-1]]
        return sorted((each for each in map(json.loads, lines) if each["type"] == "response"), key=lambda r: r["time"])

    def accounts(self):
        return set(self.database.ask("SELECT rolname FROM pg_roles WHERE rolname LIKE 'v-%'").split())

    def leases(self):
        return self._keys("sys/leases/lookup/database/creds/reader")

    def tokens(self):
        """Return the accessors, also those of the root token and the administrator's."""
        return self._keys("auth/token/accessors")

    def _keys(self, path):
        def listed():
            status, response = self.cluster.leader().request("LIST", path, token=self.cluster.token)
            return [set(response["data"]["keys"] if status == 200 else ())] if status in (200, 404) else []

        return wait_until(listed, f"the leader lists {path}")[0]


@contextmanager
def deployed(directory):
    authority = Authority(directory)
    with ExitStack() as stack:
        database = stack.enter_context(postgres_server())
        cluster = stack.enter_context(Cluster(directory, tls=authority))
        for node in cluster.nodes:
            options = f'options {{ file_path = "{directory}/audit-{node.name}.log" }}'
            node.configure(more_config=f'audit "file" "file" {{\n{options}\n}}')
        cluster.start()
        deployment = Deployment(directory, cluster, database, stack.enter_context(_proxy(cluster, authority)))
        deployment.set_up()
        yield deployment


@contextmanager
def _proxy(cluster, authority):
    """Yield the address of an nginx with the manual's configuration, in front of all nodes."""
    directory, (port,) = cluster.directory / "nginx", free_ports(1)
    command = nginx_in(directory)
    certificate, key = authority.issue("proxy")
    [site] = re.findall(r"```nginx\n(.*?)```", (DOCS / "guides/operate/reverse-proxy.md").read_text(), re.DOTALL)
    for shown, used in {
        "listen 443": f"listen 127.0.0.1:{port}",
        "/etc/nginx/vault.pem": str(certificate),
        "/etc/nginx/vault-key.pem": str(key),
        "http://127.0.0.1:8200;": f"https://nodes; if (-f {cluster.directory}/refused$uri) {{ return 503; }}",
    }.items():
        assert shown in site
        site = site.replace(shown, used)
    servers = "".join(f"server 127.0.0.1:{node.api_port};" for node in cluster.nodes)
    (directory / "sites/proxy.conf").write_text(f"upstream nodes {{ {servers} }}\n{site}")
    with running_nginx(command, directory / "log"):
        yield f"https://127.0.0.1:{port}"
