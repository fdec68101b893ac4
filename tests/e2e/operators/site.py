"""What the guides assume: a Kubernetes cluster that is connected to Conclave, a database role, and a CA."""

import contextlib
import json
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from tests.e2e.kubernetes.control_plane import ControlPlane
from tests.e2e.operators.balanced import BalancedVault
from tests.e2e.operators.kubernetes import NAMESPACE, data_of, reviewer_token, running_operator, watched_secrets
from tests.kubernetes.api_server import Json
from tests.support.harness import wait_until
from tests.support.manual import commands_of, follow
from tests.support.servers import PostgresServer

ADDRESS_IN_GUIDES = "https://vault.example.com:8200"
WAIT_SECONDS_MAX = 180
_READER = """CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}'"""


@dataclass
class Site:
    """The servers, and the shell of their administrator.

    Attributes:
        address: where the shell and the operators reach Conclave.
    """

    vault: BalancedVault
    plane: ControlPlane
    postgres: PostgresServer
    address: str = ""

    def shell(self, script: str, **variables: str) -> str:
        """Run commands of `conclave` and `kubectl`, with the real address in place of that of the guides."""
        address = self.address or self.vault.address
        shutil.copy(self.vault.ca_file, self.vault.directory / "conclave-ca.pem")
        variables |= {"VAULT_ADDR": address, "KUBECONFIG": str(self.plane.kubeconfig)}
        return follow(script.replace(ADDRESS_IN_GUIDES, address), self.vault.variables() | variables).stdout

    def follow(self, page: str) -> str:
        """Run the shell blocks of a page."""
        return self.shell(commands_of(page))

    def connect(self, mount: str = "kubernetes", **variables: str) -> None:
        """Connect the cluster as "Let pods log in" does."""
        self.shell(
            f"conclave auth enable -path={mount} kubernetes\n"
            f"conclave write auth/{mount}/config kubernetes_host={self.plane.address} "
            f"kubernetes_ca_cert=@{self.plane.authority} token_reviewer_jwt={reviewer_token(self.plane)}",
            **variables,
        )

    def add_database(self) -> None:
        """Create `database/roles/reader`, as "Issue database accounts" does."""
        user, password = self.postgres.ADMIN
        self.shell(
            "conclave secrets enable database\n"
            "conclave write database/config/shop plugin_name=postgresql-database-plugin allowed_roles=reader,report "
            f"connection_url='{self.postgres.url()}' username={user} password={password}\n"
            'conclave write database/roles/reader db_name=shop default_ttl=1h max_ttl=24h creation_statements="$SQL"',
            SQL=_READER,
        )

    def add_ca(self) -> None:
        """Create `pki/roles/web`, for names below example.com."""
        self.shell(
            "conclave secrets enable -max-lease-ttl=8760h pki\n"
            "conclave write pki/root/generate/internal common_name=Example key_type=ec ttl=8760h\n"
            "conclave write pki/roles/web allowed_domains=example.com allow_subdomains=true key_type=ec max_ttl=720h"
        )

    def operator(
        self, command: Sequence[str], rules: Sequence[Json], variables: Mapping[str, str] | None = None
    ) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
        return running_operator(self.plane, command, rules, variables)

    def secret(self, name: str, namespace: str = NAMESPACE) -> dict[str, str]:
        """Return the data of a Kubernetes Secret; nothing if it is missing."""
        status, text = self.plane.request("GET", f"/api/v1/namespaces/{namespace}/secrets/{name}")
        assert status in {200, 404}, text
        return data_of(json.loads(text))

    def wait_secret(self, name: str, namespace: str = NAMESPACE, /, **values: str) -> dict[str, str]:
        """Wait until a Secret exists and has these values, and return its data."""

        def fitting() -> dict[str, str]:
            return data if values.items() <= (data := self.secret(name, namespace)).items() else {}

        return dict(wait_until(fitting, f"{name} has {values or 'data'}", WAIT_SECONDS_MAX, poll_seconds=0.1))

    @contextlib.contextmanager
    def watched(self, *names: str) -> Iterator[dict[str, list[dict[str, str]]]]:
        """Yield each version of these Secrets as it arrives. At the end, none may have lacked a value of the first."""
        with watched_secrets(self.plane, names) as versions:
            wait_until(lambda: all(versions.values()), "the Secrets exist", WAIT_SECONDS_MAX)
            yield versions
        for name, (first, *later) in versions.items():
            assert all(each.get(key) for each in later for key in first if first[key]), f"{name} was emptied"

    def can_log_in(self, account: Mapping[str, str]) -> bool:
        return self.postgres.ask("SELECT 1", (account["username"], account["password"])) == "1"

    def database_accounts(self):
        return self.postgres.ask("SELECT rolname FROM pg_roles WHERE rolname LIKE 'v-%'").split()
