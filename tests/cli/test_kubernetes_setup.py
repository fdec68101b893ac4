"""`kubernetes setup` against a real server; signs of Kubernetes come from a fake one."""

import json
import stat
import sys
from pathlib import Path

import kubernetes_validate
import pytest
import yaml
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from conclave.formats import hcl
from conclave.kubernetes.setup.location import signs
from tests.support.certificates import CA, issue
from tests.support.harness import Cluster, Node
from tests.support.identity_provider import RSA, pem
from tests.support.systemd import verified

pytestmark = pytest.mark.servers
ODD = "/srv/a b\"c\\d'e${HOME}$(HOME)%n#{x}: ü"
OLD = issue("CN=old", None, CA)
OLD_PUBLIC = OLD.key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()


@pytest.fixture(scope="module")
def single(tmp_path_factory):
    directory = tmp_path_factory.mktemp("single")
    cluster = Cluster(directory, is_forked=True)
    cluster.nodes = [Node(directory, "a", is_forked=True)]
    try:
        cluster.nodes[0].start()
        cluster.initialize()
        yield cluster
    finally:
        cluster.stop()


class Operator:
    """Has a cluster name and an output directory of its own."""

    def __init__(self, shell, single):
        self.shell, self.single = shell, single
        self.name = f"c{abs(hash(shell.home))}"
        self.signer, self.out = f"{self.name}-signer", shell.home / "out"
        shell.set(BAO_ADDR=single.nodes[0].address, BAO_TOKEN=single.token)

    def attempt(self, *flags):
        return self.shell("kubernetes", "setup", f"-name={self.name}", f"-output-dir={self.out}", *flags)

    def set_up(self, *flags):
        run = self.attempt("-format=json", *flags)
        assert run.code == 0, run.err
        return json.loads(run.out)

    def send(self, method, path, token=None, **fields):
        return self.single.nodes[0].request(method, path, fields or None, self.single.token if token is None else token)

    def read(self, path):
        return self.send("GET", path)[1]["data"]

    def log_in(self, kind):
        fields = {
            name: (self.out / f"{kind}-{name.replace('_', '-')}").read_text().strip()
            for name in ("role_id", "secret_id")
        }
        return self.send("PUT", "auth/approle/login", "", **fields)[1]["auth"]["client_token"]

    def file(self, name, text):
        (self.shell.home / name).write_text(text)
        return self.shell.home / name

    def saved(self):
        return {file.name: file.read_text() for file in self.out.iterdir()}


@pytest.fixture
def operator(shell, single, monkeypatch):
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    return Operator(shell, single)


def test_a_second_run_changes_nothing(operator):
    flags = ("-issuer=https://a.example", "-max-token-ttl=2h", f"-old-public-key={operator.file('sa.pub', OLD_PUBLIC)}")
    first = operator.set_up(*flags)
    saved, keys = operator.saved(), operator.read(f"{operator.signer}/keys")

    second = operator.set_up(*flags)

    assert (first["warnings"], second["warnings"], second["changes"]) == ([], [], [])
    assert (operator.saved(), operator.read(f"{operator.signer}/keys")["keys"]) == (saved, keys["keys"])
    assert sorted(key["state"] for key in keys["keys"]) == ["external", "signing"]
    assert keys["max_token_ttl"] == 7200
    assert operator.set_up()["apiserver_flags"][0] == "--service-account-issuer=https://a.example"


def test_credentials_are_private_and_never_printed(operator):
    run = operator.attempt()
    (operator.out / "kms-secret-id").chmod(0o644)
    operator.attempt()

    credentials = list(operator.out.glob("*-id"))
    assert [stat.S_IMODE(file.stat().st_mode) for file in credentials] == [0o600] * 4
    assert not any(file.read_text().strip() in run.out + run.err for file in credentials)
    assert all(
        text in run.out for text in ("--encryption-provider-config=", "kind: EncryptionConfiguration", "kind: Pod")
    )


def test_without_a_directory_there_is_no_credential(operator):
    result = operator.set_up("-signer", "-output-dir=")

    assert sorted(result["files"]) == ["conclave-signer.yaml", "signer.hcl"]
    assert operator.send("LIST", f"auth/approle/role/{operator.signer}/secret-id")[0] == 404


def test_each_plugin_may_do_only_its_own_job(operator):
    operator.set_up()
    signer, kms, key = operator.log_in("signer"), operator.log_in("kms"), operator.name

    assert operator.send("GET", f"{operator.signer}/keys", signer)[0] == 200
    assert operator.send("PUT", f"transit/encrypt/{key}", kms, plaintext="eA==")[0] == 200
    assert operator.send("PUT", "auth/token/renew-self", kms)[0] == 200
    denied = [
        (signer, f"{operator.signer}/rules/default"),
        (signer, f"{operator.signer}/config"),
        (signer, f"{operator.signer}/external-keys/own"),
        (signer, f"{operator.signer}/rotate"),
        (signer, f"transit/decrypt/{key}"),
        (kms, f"{operator.signer}/sign"),
        (kms, f"transit/keys/{key}/config"),
        (kms, f"transit/keys/{key}/rotate"),
        (kms, "transit/encrypt/other"),
    ]
    assert [operator.send("PUT", path, token)[0] for token, path in denied] == [403] * len(denied)
    for path in (f"transit/export/encryption-key/{key}", f"transit/byok-export/other/{key}", f"transit/backup/{key}"):
        assert operator.send("GET", path, kms)[0] == 403


def test_rules_and_keys_stay_the_operators_even_with_overwrite(operator):
    old = f"-old-public-key={operator.file('sa.pub', OLD_PUBLIC)}"
    operator.set_up("-signer", old)
    operator.send("DELETE", f"{operator.signer}/rules/default")
    operator.send("PUT", f"{operator.signer}/rotate", emergency=True)
    keys = operator.read(f"{operator.signer}/keys")["keys"]

    result = operator.set_up("-signer", old, "-overwrite")

    assert (result["changes"], operator.read(f"{operator.signer}/keys")["keys"]) == ([], keys)
    assert "has no rule" in result["warnings"][0]
    assert "does not publish -old-public-key" in result["warnings"][1]


def test_changed_policies_roles_and_files_are_kept_until_overwrite(operator):
    operator.set_up("-kms")
    original, role = operator.saved(), f"{operator.name}-kms"
    operator.send("PUT", f"sys/policies/acl/{role}", policy='path "a" { capabilities = ["read"] }')
    operator.send("PUT", f"auth/approle/role/{role}", token_ttl=60, secret_id_num_uses=9)
    for name in ("kms.hcl", "kms-secret-id"):
        (operator.out / name).write_text("mine")
    (operator.out / "apiserver-flags").write_text("--encryption-provider-config=/mine\n")
    edited = operator.saved()

    kept = operator.set_up("-kms")

    assert (kept["changes"], len(kept["warnings"]), operator.saved()) == ([], 5, edited)

    reset = operator.set_up("-kms", "-overwrite")

    assert (len(reset["changes"]), reset["warnings"]) == (5, [])
    assert operator.saved() | {"kms-secret-id": ""} == original | {"kms-secret-id": ""}
    assert operator.read(f"auth/approle/role/{role}")["secret_id_num_uses"] == 9
    assert operator.log_in("kms")


def test_the_plugins_can_be_set_up_one_after_the_other(operator):
    signer, kms = operator.set_up("-signer"), operator.set_up("-kms")

    assert kms["warnings"] == []
    assert operator.saved()["apiserver-flags"].split() == signer["apiserver_flags"] + kms["apiserver_flags"]


@pytest.mark.parametrize(
    ("flag", "cause"),
    [
        ("-issuer=https://other.example", "has the issuer https://kubernetes.default.svc.cluster.local"),
        ("-max-token-ttl=1h", "has the max_token_ttl 24h"),
        ("-kms-mount=cubbyhole", "is a mount of the type cubbyhole, not transit"),
        ("-auth-mount=token", "is a mount of the type token, not approle"),
        ("-kms-key=signing", "not a symmetric key"),
    ],
)
def test_a_conflict_is_found_before_any_change(operator, flag, cause):
    operator.set_up("-signer")
    operator.send("PUT", "sys/mounts/transit", type="transit")
    operator.send("PUT", "transit/keys/signing", type="ed25519")

    run = operator.attempt(flag)

    assert (run.code, run.out) == (1, "")
    assert cause in run.err
    assert "Created" not in run.err


def test_a_certificate_role_admits_only_the_plugins_name(operator):
    authority = operator.file("ca.pem", OLD.pem)
    flags = ("-kms", "-auth=cert", f"-plugin-ca={authority}", f"-ca-cert={authority}", "-plugin-address=https://a:8200")
    operator.set_up(*flags)

    again = operator.set_up(*flags)

    config = hcl.parse(again["files"]["kms.hcl"]).body.plain()
    assert (again["changes"], again["warnings"], list(operator.out.glob("*-id"))) == ([], [], [])
    assert operator.read(f"auth/cert/certs/{operator.name}-kms")["allowed_common_names"] == [f"{operator.name}-kms"]
    assert config["auto_auth"]["method"]["cert"]["config"]["client_key"] == f"{operator.out}/kms.key"
    assert Path(config["vault"]["ca_cert"]).read_text() == OLD.pem


def test_a_namespaces_administrator_is_told_what_was_not_checked(operator):
    operator.send("PUT", f"sys/namespaces/{operator.name}")
    operator.shell.set(BAO_NAMESPACE=operator.name)
    operator.shell(
        "policy", "write", "all", "-", stdin='path "*" { capabilities = ["create", "read", "update", "list", "sudo"] }'
    )
    operator.shell.set(BAO_TOKEN=operator.shell("token", "create", "-policy=all", "-field=token").out)

    result = operator.set_up()

    assert hcl.parse(result["files"]["kms.hcl"]).body.plain()["vault"]["namespace"] == operator.name
    assert "-plugin-address" in result["warnings"][0]
    assert "Check yourself" in result["warnings"][1]


@pytest.mark.parametrize("directories", [(), ("-config-dir=/one", "-socket-dir=/one", "-state-dir=/one")])
def test_the_static_pod_is_valid_and_needs_nothing_of_the_cluster(operator, directories):
    pod = yaml.safe_load(
        operator.set_up("-signer", "-signer-listen=[::]:8110", *directories)["files"]["conclave-signer.yaml"]
    )

    kubernetes_validate.validate(pod, "1.34", strict=True)
    spec, [container] = pod["spec"], pod["spec"]["containers"]
    assert (spec["automountServiceAccountToken"], spec["hostNetwork"], spec["dnsPolicy"]) == (False, True, "Default")
    assert all(set(volume) == {"name", "hostPath"} for volume in spec["volumes"])
    assert [mount["readOnly"] for mount in container["volumeMounts"]] == (
        [False] if directories else [True, False, False]
    )
    assert container["livenessProbe"]["httpGet"] == {"host": "::1", "port": 8110, "path": "/healthz"}


def test_odd_paths_stay_text_in_hcl_and_yaml(operator):
    files = operator.set_up(f"-config-dir={ODD}", "-socket-dir=/a: b'${", "-kms-key=true", "-image=*x")["files"]

    config, pod = hcl.parse(files["kms.hcl"]).body.plain(), yaml.safe_load(files["conclave-kms.yaml"])["spec"]
    providers = yaml.safe_load(files["encryption-configuration.yaml"])["resources"][0]["providers"]
    assert config["auto_auth"]["method"]["approle"]["config"]["role_id_file_path"] == f"{ODD}/kms-role-id"
    assert config["kms"] == {"socket": "/a: b'${/kms.sock", "mount": "transit", "key": "true"}
    assert providers[0]["kms"]["endpoint"] == "unix:///a: b'${/kms.sock"
    assert (pod["volumes"][0]["hostPath"]["path"], pod["containers"][0]["image"]) == (ODD, "*x")
    assert pod["containers"][0]["command"][-1] == f"-config={ODD.replace('$', '$$')}/kms.hcl"


def test_odd_paths_stay_text_in_a_unit(operator):
    flags = ("-signer", "-deploy=systemd", f"-program={sys.executable}", f"-config-dir={ODD}", f"-state-dir={ODD}")

    unit = operator.set_up(*flags)["files"]["conclave-signer.service"]

    assert r''' "-config=/srv/a b\"c\\d'e$${HOME}$$(HOME)%%n#{x}: ü/signer.hcl"''' in unit
    assert r"""ReadWritePaths="-/srv/a b\"c\\d'e${HOME}$(HOME)%%n#{x}: ü" -/run/conclave-kubernetes""" in unit
    code, complaints = verified(operator.out / "conclave-signer.service")
    assert (code, "conclave-signer" in complaints) == (0, False), complaints


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        (['-name=a"b'], "-name must"),
        (["-kms-key=*"], "-kms-key must"),
        (["-signer-mount=a/+/b"], "-signer-mount must"),
        (["-signer-mount=transit"], "must differ"),
        (["-issuer=a\n--anonymous-auth"], "-issuer must"),
        (["-max-token-ttl=0s"], "at least 10m"),
        (["-config-dir=/a\nUser=b"], "unprintable"),
        (["-state-dir=relative"], "absolute path"),
        (["-socket-dir=/" + "a" * 100], "too long"),
        (["-socket-dir=/a%20b"], "part of a URL"),
        (["-plugin-address=https://me:hunter2@a"], "must be a URL"),
        (["-plugin-address=a:8200"], "must be a URL"),
        (["-kms-listen=8110"], "HOST:PORT"),
        (["-auth=cert"], "needs -plugin-ca"),
        (["-deploy=helm"], "static-pod or systemd"),
        (["-kms", "-issuer=a"], "-issuer has no effect without -signer"),
        (["-signer=false", "-kms=false"], "nothing to set up"),
        (["-format=raw"], "table, json or yaml"),
    ],
)
def test_bad_input_is_rejected_before_any_request(shell, flags, cause):
    run = shell("kubernetes", "setup", *flags)

    assert (run.code, run.out, shell.server.seen) == (1, "", [])
    assert cause in run.err
    assert "hunter2" not in run.err


@pytest.mark.parametrize(
    ("text", "cause"), [(OLD_PUBLIC + OLD.key_pem, "private key"), ("hello", "no public key")], ids=["private", "none"]
)
def test_only_a_public_key_is_sent(shell, tmp_path, text, cause):
    (tmp_path / "sa").write_text(text)

    run = shell("kubernetes", "setup", f"-old-public-key={tmp_path}/sa")

    assert (run.code, shell.server.seen) == (1, [])
    assert cause in run.err
    assert OLD.key_pem.splitlines()[1] not in run.err


def test_an_old_key_may_come_from_another_system(operator):
    (file := operator.shell.home / "sa.pub").write_bytes((OLD.pem + OLD_PUBLIC).replace("\n", "\r\n").encode("utf-16"))

    result = operator.set_up("-signer", f"-old-public-key={file}")

    external = [key for key in operator.read(f"{operator.signer}/keys")["keys"] if key["state"] == "external"]
    assert [key["public_key"].strip() for key in external] == [OLD_PUBLIC.strip()]
    assert "If the API server has another --service-account-issuer" in result["warnings"][0]


def test_a_directory_that_cannot_be_created_changes_nothing(operator):
    operator.out.write_text("a file")

    run = operator.attempt()

    assert (run.code, run.err) == (1, f"cannot create the directory {operator.out}: File exists\n")


def test_addresses_in_the_cluster_or_without_tls_get_warnings(operator):
    warnings = operator.set_up("-kms", "-plugin-address=http://vault.vault.svc:8200")["warnings"]

    assert "inside a Kubernetes cluster: only a cluster's DNS knows vault.vault.svc." in warnings[0]
    assert "without TLS to http://vault.vault.svc:8200" in warnings[1]


def test_the_members_of_the_chart_get_a_warning(shell, server):
    member = {"api_address": "https://10.1.2.3:8200", "cluster_address": "https://vault-0.vault-internal:8201"}
    server.respond("GET /v1/sys/ha-status", body={"data": {"nodes": [member]}})
    server.respond("GET /v1/sys/config/state/sanitized", body={"data": {"service_registration": {"pod_name": ""}}})

    run = shell("kubernetes", "setup")

    assert 'knows vault-0.vault-internal; its configuration has service_registration "kubernetes"' in run.err


@pytest.mark.parametrize(
    ("host", "is_sign"),
    [
        ("vault.vault.svc.cluster.local", True),
        ("10-1-2-3.vault.pod.cluster.local", True),
        ("a-conclave-2.a-conclave-internal.a", True),
        ("svc.example.com", False),
        ("vault.svc.example.com", False),
        ("vault-0.corp-internal", False),
        ("10.96.0.1", False),
    ],
)
def test_only_names_of_a_cluster_are_signs(host, is_sign):
    assert bool(signs([f"https://{host}:8200"], {"service_registration": {}})) is is_sign


@pytest.mark.parametrize(
    ("keys", "flags", "algorithm"),
    [
        ([RSA], [], "RS256"),
        ([OLD.key, RSA], [], "RS256"),
        ([ec.generate_private_key(ec.SECP521R1())], [], "ES512"),
        ([RSA], ["-algorithm=ES256"], "ES256"),
    ],
)
def test_the_signer_keeps_the_algorithm_of_the_old_key(operator, keys, flags, algorithm):
    operator.set_up("-signer", f"-old-public-key={operator.file('sa.pub', ''.join(map(pem, keys)))}", *flags)

    published = operator.read(f"{operator.signer}/keys")["keys"]
    assert [key["algorithm"] for key in published if key["state"] == "signing"] == [algorithm]
    assert f"has the algorithm {algorithm}" in operator.attempt("-signer", "-algorithm=ES384").err
    assert "-algorithm must be" in operator.attempt("-signer", "-algorithm=HS256").err
