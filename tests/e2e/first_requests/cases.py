"""For each built-in engine, auth method and database: a function that configures a mount, and returns typical requests."""

import asyncio
import ssl

from conclave.formats.pem import as_file
from conclave.sdk.engine import Operation, Response
from tests.clients import Client
from tests.engines import test_azure, test_kubernetes, test_rabbitmq
from tests.engines.gcp import world as gcp
from tests.engines.kubernetes_signer import signer
from tests.engines.ldap import world as ldap
from tests.methods.aws import test_logins as aws
from tests.round_trip.examples import CSR
from tests.round_trip.records.engines import SSH_PUBLIC_KEY
from tests.support import kubernetes_cluster, slapd
from tests.support.certificates import CA, LOOPBACK, issue
from tests.support.database_servers import MariaDbServer, RedisServer, running
from tests.support.fakes import FakeVault, data_of
from tests.support.identity_provider import NOW, RSA, IdentityProvider, pem
from tests.support.outside import outside_server
from tests.support.providers import acl_mocks, aws_front, azure, github, google_cloud, okta
from tests.support.providers.aws_logins import login_body
from tests.support.providers.mongodb_mock import mongodb_mock
from tests.support.radius_server import radius_server
from tests.support.servers import postgres_server

ROOT = issue("CN=Root", None, CA)
DATA = {"input": "a2F0ZQ=="}


class Mount:
    """A mount on a node in this process, whose log the fresh node replays. Paths are relative to the mount."""

    def __init__(self, stack, group, kind):
        async def started():
            node = FakeVault()
            node.replica.log = self.log
            await node.initialize()
            await node.unseal()
            return node

        self.log, self.enter = [], stack.enter_context
        runner = self.enter(asyncio.Runner())
        self.vault = Client(runner.run(started()), runner.get_loop())
        stack.callback(lambda: runner.run(self.vault.fake.stop()))
        kind = "database" if group == "database" else kind
        self.path = f"auth/{kind}" if group == "method" else kind
        self.vault.write(f"sys/{self.path}" if group == "method" else f"sys/mounts/{kind}", {"type": kind})

    def serve(self, respond):
        """Start a mock on loopback, and return its address."""
        return self.enter(outside_server(respond)).address

    def set(self, path, fields=None, /, **more):
        """Write now."""
        outcome = self.vault.write(f"{self.path}/{path}", (fields or {}) | more)
        assert isinstance(outcome, Response), outcome
        return data_of(outcome)

    def get(self, path):
        return Operation.READ, f"{self.path}/{path}", None, {}

    def list(self, path):
        return Operation.LIST, f"{self.path}/{path}", None, {}

    def post(self, path, fields=None, /, **more):
        return Operation.UPDATE, f"{self.path}/{path}", (fields or {}) | more, {}

    def login(self, path="login", sender=None, /, **fields):
        return Operation.UPDATE, f"{self.path}/{path}", fields, {"token": ""} | (sender or {})


# -- secrets engines --


def engine_aws(mount):
    front = mount.enter(aws_front.Front())
    session = aws.SESSION.replace("</Credentials>", "<Expiration>2040-01-01T00:00:00Z</Expiration></Credentials>")
    user = f"<AssumedRoleUser><Arn>{aws.IAM}:assumed-role/app/job</Arn></AssumedRoleUser>"
    front.answer("AssumeRole", 200, aws_front.result("AssumeRole", session + user))
    mount.set("config/root", access_key="AKIA", secret_key="s", iam_endpoint=front.address, sts_endpoint=front.address)
    mount.set("roles/app", credential_type="assumed_role", role_arns=f"{aws.IAM}:role/app")
    return [mount.get("creds/app")]


def engine_azure(mount):
    mount.set("config", mount.enter(azure.running_azure()).config, subscription_id=azure.SUBSCRIPTION)
    mount.set("roles/app", test_azure.ROLE)
    return [mount.get("creds/app")]


def engine_consul(mount):
    mount.set("config/access", address=mount.serve(acl_mocks.ConsulMock().respond), token=acl_mocks.TOKEN)
    mount.set("roles/app", consul_policies="reader")
    return [mount.get("creds/app")]


def engine_cubbyhole(mount):
    return [mount.post("app", a="b"), mount.get("app"), mount.list("")]


def engine_database(mount):
    """Without a connection; each database has a case of its own."""
    mount.set("roles/app", db_name="db", creation_statements="SELECT 1")
    return [mount.get("roles/app"), mount.list("roles/")]


def engine_gcp(mount):
    google = _google(mount)
    mount.set("config", google.config(*gcp.SERVICES))
    mount.set("impersonated-account/a", service_account_email=google.add_account("backup"), token_scopes="email")
    mount.set("roleset/a", gcp.ROLESET)
    return [mount.get("impersonated-account/a/token"), mount.get("roleset/a/token")]


def engine_identity(mount):
    mount.set("entity", name="ada")
    return [mount.post("entity", name="bob"), mount.post("group", name="staff"), mount.get("entity/name/ada")]


def engine_kubernetes(mount):
    address = mount.serve(test_kubernetes.Api().respond)
    mount.set("config", kubernetes_host=address, service_account_jwt="jwt", disable_local_ca_jwt=True)
    mount.set("roles/app", allowed_kubernetes_namespaces="test", generated_role_rules=test_kubernetes.RULES)
    return [mount.post("creds/app")]


def engine_kubernetes_signer(mount):
    return [mount.post("sign", claims=signer.encoded(signer.Signer(mount.vault).claims())), mount.get("keys")]


engine_kv = engine_cubbyhole


def engine_kv_v2(mount):
    return [
        mount.post("data/a", data={"a": "b"}),
        mount.get("data/a"),
        mount.get("metadata/a"),
        mount.list("metadata/"),
    ]


def engine_ldap(mount):
    server = mount.enter(slapd.slapd_server())
    mount.set("config", url=server.url, binddn=slapd.ADMIN[0], bindpass=slapd.ADMIN[1], userdn=slapd.PEOPLE)
    mount.set("role/app", creation_ldif=ldap.CREATE, deletion_ldif=ldap.DELETE)
    return [mount.get("creds/app")]


def engine_nomad(mount):
    mount.set("config/access", address=mount.serve(acl_mocks.NomadMock().respond), token=acl_mocks.TOKEN)
    mount.set("role/app", policies="reader")
    return [mount.get("creds/app")]


def engine_pki(mount):
    mount.set("root/generate/internal", common_name="Root", ttl="500h")
    mount.set("roles/app", allow_any_name=True, key_type="ec", ttl="1h", generate_lease=True)
    mount.set("roles/rsa", allow_any_name=True, ttl="1h")
    issues = [mount.post(f"issue/{role}", common_name="app.example.com") for role in ("app", "rsa")]
    return [
        *issues,
        mount.post("sign-verbatim", csr=CSR, common_name="a", ttl="1h"),
        mount.get("ca/pem"),
        mount.get("crl"),
    ]


def engine_rabbitmq(mount):
    address = mount.serve(test_rabbitmq.Broker().respond)
    mount.set("config/connection", connection_uri=address, username="operator", password="first")
    mount.set("roles/app", vhosts=test_rabbitmq.VHOSTS)
    return [mount.get("creds/app")]


def engine_ssh(mount):
    mount.set("config/ca", key_type="ed25519")
    mount.set("roles/app", key_type="ca", allow_user_certificates=True, allowed_users="*")
    return [mount.post("sign/app", public_key=SSH_PUBLIC_KEY, valid_principals="ada"), mount.get("public_key")]


def engine_totp(mount):
    key = {"generate": True, "issuer": "Corp", "account_name": "ada"}
    mount.set("keys/app", key)
    return [mount.post("keys/new", key), mount.get("code/app"), mount.post("code/app", code="123456")]


def engine_transit(mount):
    for name, kind in {"aes": "aes256-gcm96", "ec": "ecdsa-p256", "ed": "ed25519", "rsa": "rsa-2048"}.items():
        mount.set(f"keys/{name}", type=kind)
    encrypted = mount.set("encrypt/aes", plaintext=DATA["input"])
    return [
        mount.post("encrypt/aes", plaintext=DATA["input"]),
        mount.post("decrypt/aes", ciphertext=encrypted["ciphertext"]),
        *(mount.post(path, DATA) for path in ("sign/ec", "sign/ed", "sign/rsa", "hmac/aes")),
        mount.get("keys/ec"),
    ]


# -- databases --


def _database(mount, kind, url, login, creation):
    connection = {"plugin_name": f"{kind}-database-plugin", "connection_url": url, "allowed_roles": "*"}
    mount.set("config/db", connection, username=login[0], password=login[1])
    mount.set("roles/app", db_name="db", creation_statements=creation)
    return [mount.get("creds/app")]


def database_mongodb(mount):
    url = f"mongodb://{mount.enter(mongodb_mock()).place}"
    return _database(mount, "mongodb", url, ("a", "b"), '{"db": "shop", "roles": [{"role": "read"}]}')


def database_mysql(mount):
    server = mount.enter(running(MariaDbServer()))
    return _database(mount, "mysql", server.url(), server.ADMIN, "CREATE USER '{{name}}' IDENTIFIED BY '{{password}}'")


def database_postgresql(mount):
    server = mount.enter(postgres_server())
    return _database(
        mount, "postgresql", server.url(), server.ADMIN, "CREATE USER \"{{name}}\" PASSWORD '{{password}}'"
    )


def database_redis(mount):
    server = mount.enter(running(RedisServer(ROOT)))
    return _database(mount, "redis", f"redis://127.0.0.1:{server.port}", server.ADMIN, '["+@read"]')


# -- auth methods --


def method_approle(mount):
    mount.set("role/app", role_id="app")
    secret_id = mount.set("role/app/secret-id")["secret_id"]
    return [mount.login(role_id="app", secret_id=secret_id), mount.post("role/app/secret-id")]


def method_aws(mount):
    front = mount.enter(aws_front.Front(lambda *_: (200, aws.identity())))
    aws.iam_has(front, f"{aws.IAM}:role/web")
    mount.set(
        "config/client", access_key="AKIA", secret_key="s", iam_endpoint=front.address, sts_endpoint=front.address
    )
    mount.set("role/web", bound_iam_principal_arn=f"{aws.IAM}:role/web")
    return [mount.login(**login_body(aws.KEY, "web", url=f"{front.address}/"))]


def method_azure(mount):
    mount.set("config", mount.enter(azure.running_azure()).config, resource=azure.AUDIENCE)
    mount.set("role/app", bound_service_principal_ids=azure.PRINCIPAL)
    return [mount.login(role="app", jwt=azure.token())]


def method_cert(mount):
    mount.set("certs/app", certificate=ROOT.pem)
    return [mount.login("login", {"client_certificates": (issue("CN=web", ROOT).der,)})]


def method_gcp(mount):
    google = _google(mount)
    mount.set("config", google.config("api", "iam", "crm", "compute"))
    mount.set("role/app", type="gce", bound_projects="shop")
    google.add_instance("web-1")
    return [mount.login(role="app", jwt=google.identity(google.add_account("web"), "web-1", "http://vault/app"))]


def method_github(mount):
    mount.set("config", organization="acme", base_url=mount.enter(github.github_server()).address)
    return [mount.login(token=github.TOKEN)]


def method_jwt(mount):
    mount.set("config", jwt_validation_pubkeys=pem(RSA))
    mount.set("role/app", role_type="jwt", user_claim="sub", bound_audiences="app")
    return [mount.login(role="app", jwt=IdentityProvider().token())]


def method_kubernetes(mount):
    cluster = kubernetes_cluster.Cluster()
    reviewer = {"token_reviewer_jwt": "reviewer", "disable_local_ca_jwt": True, "kubernetes_ca_cert": ROOT.pem}
    tls, holder = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), issue("CN=api", ROOT, LOOPBACK)
    with as_file(holder.pem + holder.key_pem) as file:
        tls.load_cert_chain(file)
    mount.set("config", reviewer, kubernetes_host=mount.enter(outside_server(cluster.respond, tls)).address)
    mount.set("role/app", bound_service_account_names="*", bound_service_account_namespaces="*")
    return [mount.login(role="app", jwt=cluster.token())]


def method_ldap(mount):
    server = mount.enter(slapd.slapd_server())
    server.add_group("staff", server.add_person("alice"))
    mount.set("config", server.login_config)
    return [mount.login("login/alice", password="alice-0")]


def method_oidc(mount):
    provider, callback = IdentityProvider(), "http://localhost:8250/oidc/callback"
    provider.address = mount.serve(provider.respond)
    mount.set("config", oidc_discovery_url=provider.address, oidc_client_id="app", oidc_client_secret="app-secret")
    mount.set("role/app", user_claim="sub", allowed_redirect_uris=callback)
    fields = {"role": "app", "redirect_uri": callback}
    returned = provider.visit(mount.set("oidc/auth_url", fields)["auth_url"])
    finish = Operation.READ, f"{mount.path}/oidc/callback", None, {"token": "", "query": returned}
    return [mount.login("oidc/auth_url", **fields), finish]


def method_okta(mount):
    mount.set("config", org_name="acme", base_url=mount.enter(okta.okta_server()).address, api_token=okta.API_TOKEN)
    return [mount.login(f"login/{okta.USER}", password=okta.PASSWORD)]


def method_radius(mount):
    mount.set("config", mount.enter(radius_server()).config)
    return [mount.login("login/alice", password="alice-0")]


def method_token(mount):
    return [mount.post("create", policies=["default"], ttl="1h"), mount.get("lookup-self")]


def method_userpass(mount):
    mount.set("users/ada", password="a long password")
    return [mount.login("login/ada", password="a long password")]


def _google(mount):
    google = mount.enter(google_cloud.google_cloud())
    google.now = lambda: NOW
    return google


CASES = {name: each for name, each in globals().items() if name.startswith(("engine_", "method_", "database_"))}
