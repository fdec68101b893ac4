"""Every command of the signer's guides, on a cluster that has a key file.

Each test continues with the cluster as the one before has left it.
"""

import json
import re
import shutil
import tempfile
from pathlib import Path

import jwt
import pytest

from tests.e2e.kubernetes.control_plane import WAIT_SECONDS_MAX, ControlPlane, Rejected
from tests.e2e.kubernetes.plugins import Plugin
from tests.support.harness import wait_until
from tests.support.manual import DOCS, follow

pytestmark = pytest.mark.suite("kubernetes")
NAMES = ("kubernetes-signer.md", "kubernetes-tokens.md", "kubernetes-plugins.md")
PAGES = "".join((DOCS / "guides/operate" / name).read_text("utf-8") for name in NAMES)
SECTIONS = dict(re.findall(r"^#+ ([^\n]+)\n(.*?)(?=^#|\Z)", PAGES, re.MULTILINE | re.DOTALL))
ISSUER = "--service-account-issuer=https://kubernetes.default.svc.cluster.local"
DEFAULT, CART = "system:serviceaccount:default:default", "system:serviceaccount:shop:cart"


def blocks(section, language):
    return re.findall(rf"^```{language}\n(.*?)^```", SECTIONS[section], re.MULTILINE | re.DOTALL)


class Machine:
    """A control-plane machine, with the guide's directories below `root`."""

    def __init__(self, root, plane, vault):
        self.root, self.plane, self.vault = root, plane, vault
        self.plugin = Plugin("signer", root / "etc/signer.hcl", root / "run/signer.sock")
        self.unread = {section for section in SECTIONS if blocks(section, "sh")}
        self.tokens = {}
        (root / "pki").mkdir()
        for name, file in {
            "sa.key": plane.key_file,
            "sa.pub": plane.public_key_file,
            "ca.crt": plane.authority,
        }.items():
            shutil.copy(file, root / "pki" / name)

    def localized(self, text):
        places = {
            "kubernetes setup": f"kubernetes setup -socket-dir={self.root}/run -state-dir={self.root}/state",
            "/etc/conclave-kubernetes": f"{self.root}/etc",
            "/run/conclave-kubernetes": f"{self.root}/run",
            "/var/lib/conclave-kubernetes": f"{self.root}/state",
            "/etc/kubernetes/pki": f"{self.root}/pki",
            "/var/log/conclave/audit.log": str(self.vault.audit_log),
            "https://kubernetes.example.com:6443": self.plane.address,
        }
        return re.sub("|".join(map(re.escape, places)), lambda found: places[found[0]], text)

    def shell(self, script, warnings=()):
        """Run commands, which must cause the given warnings of the server and no others."""
        variables = self.vault.variables() | {"KUBECONFIG": str(self.plane.kubeconfig)}
        done = follow(self.localized(script), variables)
        assert done.stderr.count("WARNING") == len(warnings), done.stderr
        assert all(warning in done.stderr for warning in warnings)
        return done.stdout

    def follow(self, section, warnings=()):
        self.unread.discard(section)
        return self.shell("".join(blocks(section, "sh")), warnings)

    def flags(self, section):
        return self.localized(blocks(section, "text")[0]).split()

    def keys(self, state):
        keys = self.vault.call("GET", "kubernetes-signer/keys")["keys"]
        return [key["key_id"] for key in keys if key["state"] == state]

    def wait_rejected(self, token):
        wait_until(lambda: self.plane.user_of(token) is None, "the token is rejected", WAIT_SECONDS_MAX)


def key_of(token):
    return jwt.get_unverified_header(token)["kid"]


@pytest.fixture(scope="module")
def machine(tmp_path_factory, vault):
    plane = ControlPlane(tmp_path_factory.mktemp("plane"))
    with tempfile.TemporaryDirectory() as short, plane.started(ISSUER):  # A socket's path has at most 107 bytes.
        machine = Machine(Path(short), plane, vault)
        try:
            yield machine
        finally:
            machine.plugin.kill()


def test_a_cluster_moves_over_without_losing_a_token(machine):
    plane = machine.plane
    old = machine.tokens["old"] = plane.token("default", "default")

    machine.follow("1. Prepare Conclave")
    machine.plugin.restart()
    wait_until((machine.root / "state/signer-keys.json").exists, "the plugin has logged in")
    machine.follow("3. Let every API server accept the new key")
    plane.restart_api_server(*machine.flags("4. Switch the API servers"))
    [(new, record)] = re.findall(r"^(ey[\w.-]+)\s*(\{.*\})$", machine.follow("5. Check it"), re.MULTILINE)
    machine.tokens["new"] = new

    assert machine.flags("4. Switch the API servers") == (machine.root / "etc/apiserver-flags").read_text().split()
    assert (plane.user_of(old), plane.user_of(new)) == (DEFAULT, CART)
    assert [key_of(new)] == machine.keys("signing")
    assert json.loads(record)["subject"] == CART
    assert new.rpartition(".")[2] not in machine.vault.audit_log.read_text()


def test_an_api_server_that_has_not_switched_yet_accepts_the_new_tokens(machine):
    machine.plane.restart_api_server(ISSUER, *machine.flags("3. Let every API server accept the new key"))
    users = [machine.plane.user_of(machine.tokens[name]) for name in ("old", "new")]
    machine.plane.restart_api_server(*machine.flags("4. Switch the API servers"))

    assert users == [DEFAULT, CART]


def test_rules_refuse_tokens_but_let_pods_have_theirs(machine):
    plane = machine.plane
    machine.follow("Limit tokens with rules")
    plane.run("kubectl", "create", "serviceaccount", "retired-job")
    plane.run(
        "kubectl",
        "run",
        "cart",
        "--image=cart",
        "--namespace=shop",
        '--overrides={"spec":{"serviceAccountName":"cart"}}',
    )

    of_pod = plane.token("shop", "cart", "--duration=3607s", "--bound-object-kind=Pod", "--bound-object-name=cart")

    assert plane.user_of(of_pod) == CART
    with pytest.raises(Rejected, match=re.escape(blocks("Limit tokens with rules", "text")[0].strip())):
        plane.token("shop", "cart", "--duration=8h")
    with pytest.raises(Rejected, match='rule "shop" limits'):
        plane.token("shop", "cart", "--audience=other")
    with pytest.raises(Rejected, match='rule "retired" denies'):
        plane.token("default", "retired-job")


def test_a_new_key_is_published_before_it_signs(machine):
    listed = machine.follow("Rotate the key")

    [pending] = machine.keys("pending")
    assert f"pending {pending}" in listed
    wait_until(
        lambda: pending in machine.plane.request("GET", "/openid/v1/jwks")[1], "it is published", WAIT_SECONDS_MAX
    )
    assert key_of(machine.plane.token("shop", "cart")) == key_of(machine.tokens["new"])
    assert key_of(machine.tokens["old"]) not in machine.plane.request("GET", "/openid/v1/jwks")[1]


def test_such_a_token_logs_in(machine):
    assert "service_account_name:cart" in machine.follow("Log in to Conclave with such a token")


def test_the_keys_are_there_without_the_vault(machine):
    [command] = re.findall(r"`(jq .*?)`", SECTIONS["Avoid a circular dependency"])

    assert machine.shell(command).count("BEGIN PUBLIC KEY") == 3


def test_retiring_the_old_key_ends_only_its_tokens(machine):
    machine.follow("Retire the old key")

    machine.wait_rejected(machine.tokens["old"])
    assert machine.plane.user_of(machine.tokens["new"]) == CART


def test_an_emergency_ends_all_tokens_and_the_stolen_credentials(machine):
    node, files = machine.vault.leader(), machine.root / "etc"
    stolen = {f"{kind}_id": (files / f"signer-{kind}-id").read_text().strip() for kind in ("role", "secret")}
    thief = node.request("PUT", "auth/approle/login", stolen)[1]["auth"]["client_token"]

    machine.follow("Revoke all tokens in an emergency", warnings=["tokens keep the name of this policy"])

    machine.plane.wait_for("create", "token", "default")
    machine.wait_rejected(machine.tokens["new"])
    assert machine.plane.user_of(machine.plane.token("shop", "cart")) == CART
    assert node.request("PUT", "auth/approle/login", stolen)[0] == 400
    assert node.request("GET", "kubernetes-signer/keys", token=thief)[0] == 403


def test_the_cluster_goes_back_without_losing_a_token(machine):
    plane = machine.plane
    of_vault = plane.token("shop", "cart")

    machine.follow("Publish the key file")
    plane.restart_api_server(*machine.flags("Restore the key file"))
    machine.plugin.kill()
    of_file = plane.token("shop", "cart", "--duration=8h")

    assert (plane.user_of(of_vault), plane.user_of(of_file)) == (CART, CART)
    assert [key_of(of_file)] == machine.keys("external")
    assert machine.unread == set()
