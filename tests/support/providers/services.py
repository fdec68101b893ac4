"""Real Consul, Nomad and MongoDB servers on loopback.

None of them looks for updates. Nomad is a server only, because a client would ask the metadata addresses of clouds.
"""

import json
import signal

import httpx
import pymongo

from tests.support.harness import free_ports, wait_until
from tests.support.programs import program
from tests.support.servers import Server

MANAGEMENT_TOKEN = "11111111-2222-4333-8444-555555555555"


class _AclServer(Server):
    HEADER = ""

    @property
    def address(self):
        return f"http://127.0.0.1:{self.port}"

    def call(self, method, path, body=None, token=MANAGEMENT_TOKEN):
        return httpx.request(
            method, f"{self.address}/v1/{path}", json=body, headers={self.HEADER: token}, trust_env=False, timeout=60
        )

    def accessors(self):
        return {each["AccessorID"] for each in self.call("GET", "acl/tokens").raise_for_status().json()}

    def stop(self, how=signal.SIGKILL):
        super().stop(how)


class ConsulServer(_AclServer):
    """An agent with the policies `reader` and `writer` and the role `team`; without `is_bootstrapped`, with no token."""

    HEADER = "X-Consul-Token"

    def __init__(self, *, is_bootstrapped=True):
        super().__init__()
        server, lan = free_ports(2)
        tokens = {"master": MANAGEMENT_TOKEN} if is_bootstrapped else {}
        config = {
            "disable_update_check": True,
            "bind_addr": "127.0.0.1",
            "client_addr": "127.0.0.1",
            "primary_datacenter": "dc1",
            "ports": {"http": self.port, "server": server, "serf_lan": lan, "serf_wan": -1, "dns": -1, "grpc": -1},
            "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
        }
        self.start(program("consul"), "agent", "-dev", "-config-file", self.write("config.json", json.dumps(config)))
        wait_until(lambda: "Created ACL anonymous token" in (self.directory / "log").read_text(), "Consul has ACLs")
        if is_bootstrapped:
            wait_until(lambda: self.call("GET", "acl/policies").is_success, "Consul accepts its token")
            for name, access in {"reader": "read", "writer": "write"}.items():
                policy = {"Name": name, "Rules": f'key_prefix "" {{ policy = "{access}" }}'}
                self.call("PUT", "acl/policy", policy).raise_for_status()
            self.call("PUT", "acl/role", {"Name": "team", "Policies": [{"Name": "reader"}]}).raise_for_status()

    def token(self, secret):
        """Return what Consul knows of a token; None if it rejects it."""
        response = self.call("GET", "acl/token/self", token=secret)
        return response.json() if response.is_success else None


class NomadServer(_AclServer):
    """A server with the policy `reader`; without `is_bootstrapped`, with no token."""

    HEADER = "X-Nomad-Token"

    def __init__(self, *, is_bootstrapped=True):
        super().__init__()
        rpc, serf = free_ports(2)
        config = f"""
            data_dir = "{self.directory}/data"
            bind_addr = "127.0.0.1"
            disable_update_check = true
            ports {{ http = {self.port}, rpc = {rpc}, serf = {serf} }}
            advertise {{ http = "127.0.0.1", rpc = "127.0.0.1", serf = "127.0.0.1" }}
            server {{ enabled = true, bootstrap_expect = 1, raft_multiplier = 1 }}
            client {{ enabled = false }}
            acl {{ enabled = true }}
            consul {{
              address = "127.0.0.1:{self.port}"
              auto_advertise = false
              server_auto_join = false
              client_auto_join = false
            }}
        """
        self.start(program("nomad"), "agent", "-config", self.write("config.hcl", config))
        wait_until(lambda: "127.0.0.1" in self.call("GET", "status/leader", token="").text, "Nomad has a leader")
        if is_bootstrapped:
            self.call("PUT", "acl/bootstrap", {"BootstrapSecret": MANAGEMENT_TOKEN}, token="").raise_for_status()
            policy = {"Name": "reader", "Rules": 'namespace "default" { policy = "read" }'}
            self.call("PUT", "acl/policy/reader", policy).raise_for_status()

    def token(self, secret):
        """Return what Nomad knows of a token; None if it rejects it."""
        response = self.call("GET", "acl/token/self", token=secret)
        return response.json() if response.is_success else None


class MongoDbServer(Server):
    """A server with an administrator.

    Args:
        tls: its certificate with its key, and the authority of clients, as PEM. It then accepts TLS, too.
    """

    ADMIN = ("admin", "admin-password")

    def __init__(self, tls=None):
        super().__init__()
        (self.directory / "data").mkdir()
        self._tls = []
        if tls is not None:
            self._tls = [
                "--tlsMode=allowTLS", "--tlsAllowConnectionsWithoutCertificates",
                f"--tlsCertificateKeyFile={self.write('server.pem', tls[0])}", f"--tlsCAFile={self.write('ca.pem', tls[1])}",
            ]  # fmt: skip
        self.resume()
        with pymongo.MongoClient("127.0.0.1", self.port) as first:  # a server without users lets loopback create one
            first.admin.command(
                "createUser", self.ADMIN[0], pwd=self.ADMIN[1], roles=["root"], writeConcern={"j": True}
            )

    def resume(self):
        """Start the server on its data."""
        self.start(
            program("mongod"), "--auth", "--bind_ip=127.0.0.1", f"--port={self.port}", "--nounixsocket",
            f"--dbpath={self.directory}/data", "--wiredTigerCacheSizeGB=0.25",
            "--setParameter=diagnosticDataCollectionEnabled=false", *self._tls,
        )  # fmt: skip

    def url(self, rest="admin"):
        return f"mongodb://{{{{username}}}}:{{{{password}}}}@127.0.0.1:{self.port}/{rest}"

    def ask(self, command, login=ADMIN, db="admin"):
        """Return the result of a command by a user of `db`; None if the login or the command fails."""
        source = "admin" if login == self.ADMIN else db
        with pymongo.MongoClient(
            "127.0.0.1", self.port, username=login[0], password=login[1], authSource=source
        ) as client:
            try:
                return client[db].command(command)
            except pymongo.errors.OperationFailure:
                return None

    def roles(self, login, db="admin"):
        """Return the roles of a user as "role@db"; None if it cannot log in."""
        status = self.ask("connectionStatus", login, db)
        return status and sorted(
            f"{each['role']}@{each['db']}" for each in status["authInfo"]["authenticatedUserRoles"]
        )

    def users(self):
        """Return all users as "name@db"."""
        return {f"{each['user']}@{each['db']}" for each in self.ask({"usersInfo": {"forAllDBs": True}})["users"]}

    def stop(self, how=signal.SIGKILL):
        super().stop(how)
