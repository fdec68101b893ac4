import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_ssh_public_identity

from conclave.formats.protobuf import message
from tests.e2e.importing.accounts import differences, revoke
from tests.engines.test_kubernetes import RULES, Api
from tests.support.identity_provider import RSA, sign
from tests.support.outside import outside_server

SSH_ROLES = {
    "plain": {"key_type": "ca", "allow_user_certificates": True, "allowed_users": "deploy"},
    "full": {
        "key_type": "ca", "ttl": "90m", "max_ttl": "3h", "not_before_duration": "0s", "key_id_format": "{{role_name}}",
        "allowed_users": "a,b", "default_user": "a", "allowed_domains": "example.com", "allowed_extensions": "*",
        "allowed_critical_options": "force-command", "default_critical_options": {"force-command": "true"},
        "default_extensions": {"permit-pty": ""}, "algorithm_signer": "rsa-sha2-512",
        "allowed_user_key_lengths": {"rsa": [2048, 4096], "ed25519": 0},
        **dict.fromkeys(("allow_user_certificates", "allow_host_certificates", "allow_empty_principals"), True),
        **dict.fromkeys(("allow_bare_domains", "allow_subdomains", "allow_user_key_ids"), True),
        **dict.fromkeys(("default_user_template", "allowed_users_template", "allowed_domains_template"), True),
    },
    "once": {"key_type": "otp", "default_user": "a", "cidr_list": "10.0.0.0/8", "exclude_cidr_list": "10.1.0.0/16"},
    "anywhere": {"key_type": "otp", "default_user": "deploy", "port": 2222},
}  # fmt: skip
KUBERNETES_ROLES = {
    "existing": {"service_account_name": "default", "token_default_audiences": ["shop"]},
    "bound": {"kubernetes_role_name": "view", "kubernetes_role_type": "ClusterRole", "extra_labels": {"a": "b"}},
    "generated": {"generated_role_rules": RULES, "token_default_ttl": "20m", "token_max_ttl": "1h"},
    "selected": {
        "generated_role_rules": RULES,
        "allowed_kubernetes_namespace_selector": '{"matchLabels": {"stage": "prod"}}',
        "name_template": "app-{{random 8 | lowercase}}",
        "extra_annotations": {"c": "d"},
    },
}


Named = message("Named", name=(1, str))
Object = message("Object", metadata=(1, Named))
Envelope = message("Envelope", object=(2, Object))
TOKEN = sign({"iat": 1000, "exp": 4600}, RSA)


def for_go_clients(api):
    """Let the API server also accept the requests of Go's client, which are Protocol Buffers after 4 magic bytes."""

    def respond(asked):
        if "protobuf" not in asked.headers.get("content-type", ""):
            return api.respond(asked)
        if asked.path.endswith("/token"):
            return 201, {"status": {"token": TOKEN}}, {"Content-Type": "application/json"}
        name = Envelope.FromString(asked.body.encode(errors="surrogateescape")[4:]).object.metadata.name
        return *api.respond(asked._replace(body={"metadata": {"name": name}})), {"Content-Type": "application/json"}

    return respond


def fill_ssh(move):
    source = move.source
    source.write("sys/mounts/ssh", type="ssh")
    source.write("ssh/config/ca", key_type="ssh-ed25519")
    move.signers = {"plain": "ssh/public_key"}
    if move.product == "bao":
        source.write("ssh/issuers/import/next", key_type="ec")
        source.write("ssh/roles/next", issuer_ref="next", **SSH_ROLES["plain"])
        move.signers["next"] = "ssh/issuer/next/public_key"
    for name, fields in SSH_ROLES.items():
        source.write(f"ssh/roles/{name}", **fields)
    source.write("ssh/config/zeroaddress", roles="anywhere")
    move.unused, move.used, move.revoked = (source.write("ssh/creds/once", ip="10.0.0.1") for _ in range(3))
    source.write("ssh/verify", otp=move.used["data"]["key"])


def fill_kubernetes(move, address):
    source = move.source
    source.write("sys/mounts/kubernetes", type="kubernetes")
    source.write("kubernetes/config", kubernetes_host=address, service_account_jwt="jwt", disable_local_ca_jwt=True)
    for name, fields in KUBERNETES_ROLES.items():
        source.write(f"kubernetes/roles/{name}", allowed_kubernetes_namespaces=["test"], **fields)
    move.accounts = {
        name: source.write(
            f"kubernetes/creds/{name}", kubernetes_namespace="test", cluster_role_binding=name == "bound"
        )
        for name in ("existing", "bound", "generated")
    }


@pytest.fixture(scope="module")
def moved(move):
    move.api = Api()
    with outside_server(for_go_clients(move.api)) as server:
        fill_ssh(move)
        fill_kubernetes(move, server.address)
        requests = len(server.asked)
        move.run()
        assert len(server.asked) == requests
        yield move


@pytest.mark.parametrize(
    "path",
    [
        *(f"ssh/roles/{name}" for name in SSH_ROLES),
        *(f"kubernetes/roles/{name}" for name in KUBERNETES_ROLES),
        *("ssh/config/ca", "ssh/config/zeroaddress", "kubernetes/config"),
    ],
)
def test_settings_are_the_same(moved, path):
    assert differences(moved, path) == {}


def test_the_report_has_no_findings(moved):
    assert moved.findings("ssh/") | moved.findings("kubernetes/") == {}
    assert moved.report["counts"]["ssh_issuers"] == len(moved.signers)
    assert moved.report["counts"]["kubernetes_roles"] == len(KUBERNETES_ROLES)


def line(key):
    return key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()


def test_each_role_signs_with_its_old_key(moved):
    user_key = line(ed25519.Ed25519PrivateKey.generate().public_key())
    for role, path in moved.signers.items():
        signed = moved.target.write(f"ssh/sign/{role}", public_key=user_key, valid_principals="deploy")["data"]
        certificate = load_ssh_public_identity(signed["signed_key"].strip().encode())
        certificate.verify_cert_signature()
        assert line(certificate.signature_key()) == moved.source.send("GET", path).text.strip()


def verify(server, leased):
    return server.send("POST", "ssh/verify", {"otp": leased["data"]["key"]}, token="")


def test_an_unused_password_works_once(moved):
    assert verify(moved.target, moved.unused).json()["data"] == {"ip": "10.0.0.1", "role_name": "once", "username": "a"}
    assert verify(moved.target, moved.unused).status_code == 400


def test_a_used_or_revoked_password_does_not_work(moved):
    revoke(moved.target, moved.revoked)

    assert [verify(moved.target, each).status_code for each in (moved.used, moved.revoked)] == [400, 400]


@pytest.mark.parametrize(("role", "count"), [("existing", 0), ("bound", 2), ("generated", 3)])
def test_a_revocation_deletes_only_the_objects_of_its_lease(moved, role, count):
    before, leased = set(moved.api.objects), moved.accounts[role]

    revoke(moved.target, leased)

    assert [name for _, _, name in before - set(moved.api.objects)] == [leased["data"]["service_account_name"]] * count


def test_an_imported_selector_and_rules_apply(moved):
    name = moved.target.write("kubernetes/creds/selected", kubernetes_namespace="prod")["data"]["service_account_name"]

    assert moved.api.objects["roles", "prod", name]["rules"][0]["resources"] == ["pods"]
