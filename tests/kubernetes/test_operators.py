"""The requests of External Secrets Operator, Vault Secrets Operator and the CSI provider, replayed against a real node.

The operators do not run. Each test sends the requests of one of their tasks, and checks the fields that the operator reads.
"""

import base64
import contextlib
import datetime as dt
from collections.abc import Iterator
from typing import Any

import httpx
import pytest
from cryptography import x509

from tests.kubernetes.api_server import ADMIN, NAMESPACE, ApiServer, api_server
from tests.support.harness import Cluster
from tests.support.servers import PostgresServer, postgres_server

pytestmark = pytest.mark.servers
POLICY = "\n".join(
    f'path "{path}/*" {{ capabilities = ["create", "read", "update", "delete", "list"] }}'
    for path in ("secret", "kv", "database", "pki", "transit", "sys/leases")
)
HEADERS = {"X-Vault-Request": "true", "X-Vault-Inconsistent": "forward-active-node"}


class Session:
    """Requests with one token."""

    def __init__(self, client: httpx.Client, api: ApiServer, token: str) -> None:
        self.client, self.api, self.token = client, api, token

    def __call__(self, request: str, status: int = 0, /, **body: Any) -> Any:
        method, path = request.split()
        response = self.client.request(method, path, json=body or None, headers={"X-Vault-Token": self.token})
        assert response.status_code == status if status else response.is_success, response.text
        return response.json() if response.content else None

    def login(self, method: str = "PUT") -> "Session":
        anonymous = Session(self.client, self.api, "")
        auth = anonymous(f"{method} auth/kubernetes/login", role="app", jwt=self.api.token("app"))["auth"]
        return Session(self.client, self.api, auth["client_token"])


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Session]:
    cluster = Cluster(tmp_path_factory.mktemp("operators"), is_forked=True)
    address = f"{cluster.nodes[0].address}/v1/"
    with contextlib.ExitStack() as stack:
        api = stack.enter_context(api_server())
        stack.callback(cluster.stop)
        cluster.nodes[0].start()
        cluster.initialize()
        client = stack.enter_context(httpx.Client(base_url=address, headers=HEADERS, timeout=30, trust_env=False))
        root = Session(client, api, cluster.token)
        for path, kind in {"secret": "kv-v2", "kv": "kv", "transit": "transit", "database": "database"}.items():
            root(f"PUT sys/mounts/{path}", type=kind)
        root("PUT sys/policies/acl/app", policy=POLICY)
        root("PUT sys/auth/kubernetes", type="kubernetes")
        reviewer = {"kubernetes_ca_cert": api.authority_pem, "token_reviewer_jwt": api.token(ADMIN)}
        root("PUT auth/kubernetes/config", kubernetes_host=api.address, disable_local_ca_jwt=True, **reviewer)
        bound = {"bound_service_account_names": "app", "bound_service_account_namespaces": NAMESPACE}
        root("PUT auth/kubernetes/role/app", policies="app", ttl="1h", **bound)
        root("PUT kv/app", password="plain")
        root("PUT transit/keys/cache")
        for password in ("first", "second"):
            root("PUT secret/data/team/app/db", data={"password": password})
        yield root


@pytest.fixture(scope="module")
def postgres(root: Session) -> Iterator[PostgresServer]:
    with postgres_server() as server:
        login = {"connection_url": server.url(), "username": server.ADMIN[0], "password": server.ADMIN[1]}
        root("PUT database/config/db", plugin_name="postgresql-database-plugin", allowed_roles="*", **login)
        yield server


def test_external_secrets_validates_its_token_reads_and_logs_out(root: Session) -> None:
    operator = root.login()

    token = operator("GET auth/token/lookup-self")["data"]
    assert (token["type"], token["ttl"] > 60) == ("service", True)
    assert dt.datetime.fromisoformat(token["expire_time"]) > dt.datetime.now(dt.UTC)
    assert operator("GET secret/data/team/app/db")["data"]["data"] == {"password": "second"}
    assert operator("GET secret/data/team/app/db?version=1")["data"]["data"] == {"password": "first"}
    operator("PUT auth/token/revoke-self", 204)
    operator("GET auth/token/lookup-self", 403)
    assert root("GET auth/token/lookup-self")["data"]["expire_time"] is None


def test_external_secrets_finds_secrets_by_tag(root: Session) -> None:
    root("PUT secret/metadata/team/app/db", custom_metadata={"tier": "back"})
    operator = root.login()

    assert operator("GET secret/metadata/team?list=true")["data"]["keys"] == ["app/"]
    assert operator("LIST secret/metadata/team/app/")["data"]["keys"] == ["db"]
    assert operator("GET secret/metadata/team/app/db")["data"]["custom_metadata"] == {"tier": "back"}


def test_external_secrets_pushes_and_deletes_a_secret(root: Session) -> None:
    operator, mark = root.login(), {"managed-by": "external-secrets"}

    assert operator("GET secret/data/pushed", 404) == {"errors": []}
    operator("PUT secret/metadata/pushed", custom_metadata=mark)
    operator("PUT secret/data/pushed", data={"a": "1"}, options={"cas": 0})
    metadata = operator("GET secret/metadata/pushed")["data"]
    assert metadata["custom_metadata"] == mark
    operator("PUT secret/data/pushed", data={"a": "2"}, options={"cas": metadata["current_version"]})
    operator("DELETE secret/data/pushed")
    assert operator("GET secret/data/pushed", 404)["data"]["data"] is None
    operator("DELETE secret/metadata/pushed")
    operator("GET secret/metadata/pushed", 404)


def test_the_secrets_operator_renews_its_token_and_syncs_static_secrets(root: Session) -> None:
    operator = root.login()

    auth = operator("PUT auth/token/renew-self", increment=0)["auth"]
    assert (auth["renewable"], auth["lease_duration"], bool(auth["accessor"])) == (True, 3600, True)
    assert operator("GET kv/app")["data"] == {"password": "plain"}
    assert operator("GET secret/data/team/app/db?version=2")["data"]["metadata"]["version"] == 2


def test_the_secrets_operator_renews_and_revokes_a_dynamic_secret(root: Session, postgres: PostgresServer) -> None:
    statement = """CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}'"""
    root("PUT database/roles/app", db_name="db", creation_statements=statement, default_ttl="1h", max_ttl="2h")
    operator = root.login()

    secret = operator("GET database/creds/app")
    login, lease = (secret["data"]["username"], secret["data"]["password"]), secret["lease_id"]
    assert (secret["renewable"], postgres.ask("SELECT 1", login)) == (True, "1")
    renewed = operator("PUT sys/leases/renew", lease_id=lease, increment=3600)
    assert (renewed["lease_id"], renewed["lease_duration"]) == (lease, 3600)  # less would make it fetch a new account
    assert operator("PUT sys/leases/renew", lease_id=lease, increment=9000)["lease_duration"] <= 7200
    operator("PUT sys/leases/revoke", lease_id=lease)
    assert postgres.ask("SELECT 1", login) is None
    assert operator("PUT sys/leases/renew", 400, lease_id=lease)["errors"] == ["lease not found"]


def test_the_secrets_operator_learns_when_a_static_account_rotates(root: Session, postgres: PostgresServer) -> None:
    postgres.ask("CREATE ROLE report LOGIN")
    root("PUT database/static-roles/report", db_name="db", username="report", rotation_period="1h")

    data = root.login()("GET database/static-creds/report")["data"]

    assert 0 < data["ttl"] <= data["rotation_period"] == 3600
    assert dt.datetime.fromisoformat(data["last_vault_rotation"]).tzinfo is not None
    assert postgres.ask("SELECT 1", (data["username"], data["password"])) == "1"


def test_the_secrets_operator_issues_and_revokes_a_certificate(root: Session) -> None:
    root("PUT sys/mounts/pki", type="pki")
    root("PUT pki/root/generate/internal", common_name="Shop", key_type="ec", ttl="24h")
    root("PUT pki/roles/web", allow_any_name=True, key_type="ec")
    operator, unset = root.login(), dict.fromkeys(("alt_names", "ip_sans", "uri_sans", "other_sans", "not_after"), "")

    data = operator("PUT pki/issue/web", common_name="web.shop", ttl="1h", format="pem", **unset)["data"]

    certificate = x509.load_pem_x509_certificate(data["certificate"].encode())
    assert (data["expiration"], data["ca_chain"]) == (certificate.not_valid_after_utc.timestamp(), [data["issuing_ca"]])
    assert "PRIVATE KEY" in data["private_key"]
    assert operator("PUT pki/revoke", serial_number=data["serial_number"])["data"]["revocation_time"] > 0


def test_the_secrets_operator_encrypts_its_cache(root: Session) -> None:
    operator, plaintext = root.login(), base64.b64encode(b"a cached token").decode()

    sealed = operator("PUT transit/encrypt/cache", name="cache", plaintext=plaintext)["data"]["ciphertext"]

    assert operator("PUT transit/decrypt/cache", name="cache", ciphertext=sealed)["data"]["plaintext"] == plaintext


def test_the_csi_provider_reads_each_object_of_a_mount(root: Session) -> None:
    provider = root.login("POST")

    whole = provider("GET secret/data/team/app/db?version=1")
    assert whole.keys() >= {"request_id", "lease_id", "lease_duration", "renewable", "warnings"}
    assert whole["data"]["data"] == {"password": "first"}
    key = provider("PUT transit/datakey/plaintext/cache", bits="128")["data"]["plaintext"]
    assert len(base64.b64decode(key)) == 16


def test_the_csi_provider_logs_in_again_after_its_token_has_ended(root: Session) -> None:
    provider = root.login("POST")
    root("PUT auth/token/revoke", token=provider.token)

    provider("GET kv/app", 403)

    assert provider.login("POST")("GET kv/app")["data"] == {"password": "plain"}
