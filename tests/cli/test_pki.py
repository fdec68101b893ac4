"""The pki commands against a running server, and beside the real client."""

import datetime as dt
import json
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest
from cryptography import x509

from conclave.cli.pki import findings, health
from conclave.client.api import Client
from conclave.client.settings import Settings
from tests.cli.conftest import Shell
from tests.support.harness import Cluster, Node, environment

pytestmark = pytest.mark.servers
ROOT = "root/issuer/main"


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("pki"), is_forked=True)
    cluster.nodes = [Node(cluster.directory, "a", is_forked=True)]
    try:
        cluster.nodes[0].start()
        cluster.initialize()
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def served(shell: Shell, single: Cluster) -> Shell:
    """Return a shell with a new root in root/, and its intermediate "a" in sub/."""
    shell.set(BAO_ADDR=single.leader().address, BAO_TOKEN=single.token)
    for mount in ("root", "sub"):
        run(shell, f"secrets disable {mount}")
        run(shell, f"secrets enable -path={mount} -max-lease-ttl=87600h pki")
    run(shell, "write root/root/generate/internal common_name=Root key_type=ec issuer_name=main ttl=9000h")
    names = (
        "common_name=A organization=Org alt_names=a.test ip_sans=::1 other_sans=1.2.3;UTF8:x exclude_cn_from_sans=true"
    )
    limits = "key_type=ec key_bits=384 ttl=1000h max_path_length=1 permitted_dns_domains=a.test"
    run(shell, f"pki issue -issuer_name=a /{ROOT} /sub/ {names} {limits}")
    return shell


def run(shell: Shell, line: str, code: int = 0) -> str:
    done = shell(*line.split())
    assert done.code == code, done.out + done.err
    return done.out


def result(shell: Shell, line: str, code: int = 0) -> Any:
    return json.loads(run(shell, f"{line} -format=json", code))


def certificate(shell: Shell, line: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate(result(shell, line)["data"]["certificate"].encode())


def test_verify_sign_tells_parents_from_ancestors_and_children(served: Shell) -> None:
    run(served, "pki issue -issuer_name=b sub/issuer/a sub common_name=b.a.test key_type=ec ttl=1h")

    def matches(paths: str) -> list[str]:
        return [
            name.removesuffix("_match") for name, fits in result(served, f"pki verify-sign {paths}").items() if fits
        ]

    assert matches(f"{ROOT} sub/issuer/a") == ["key_id", "path", "signature", "subject", "trust"]
    assert matches(f"{ROOT}/json sub/issuer/b") == ["path", "trust"]
    assert matches(f"sub/issuer/a {ROOT}") == []


def test_list_intermediates_searches_all_mounts_by_the_chosen_criteria(served: Shell) -> None:
    run(served, "write sub/root/generate/internal common_name=Root key_type=ec issuer_name=twin")
    by_subject = "-direct_sign=false -indirect_sign=false -key_id_match=false"

    found = result(served, f"pki list-intermediates -use_names {ROOT}")
    shown = run(served, f"pki list-intermediates {by_subject} {ROOT} sub/issuer/twin")

    assert found == {ROOT: True, "sub/issuer/a": True, "sub/issuer/main": True, "sub/issuer/twin": False}
    assert shown.split() == ["intermediate", "match?", "------------", "------", "sub/issuer/twin", "true"]


@pytest.mark.parametrize("key", ["internal", "existing"])
def test_reissue_copies_the_template(served: Shell, key: str) -> None:
    old = certificate(served, "read sub/issuer/a")

    new = certificate(served, f"pki reissue -type={key} {ROOT} sub/issuer/a sub")

    changed = [type(each.value) for each in old.extensions if each not in list(new.extensions)]
    assert changed == ([] if key == "existing" else [x509.SubjectKeyIdentifier])
    assert new.subject == old.subject
    assert (new.not_valid_after_utc - old.not_valid_after_utc).days == 0


def test_fields_override_the_template(served: Shell) -> None:
    new = certificate(served, f"pki reissue {ROOT} sub/issuer/a sub common_name=B key_type=rsa")

    assert new.subject.rfc4514_string() == "CN=B,O=Org"
    assert new.public_key_algorithm_oid == x509.PublicKeyAlgorithmOID.RSAES_PKCS1_v1_5


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("issue root sub a=b", "not the path of an issuer"),
        (f"issue -type=exported {ROOT} sub a=b", "-type must be"),
        (f"issue -issuer_name=a {ROOT} sub common_name=B key_type=ec", "exists, but did not get the name"),
        (f"verify-sign {ROOT} sub/config/crl", "no valid certificate"),
        ("health-check nowhere", "not a pki mount"),
        ("health-check -health-config=missing.json sub", "missing.json"),
    ],
)
def test_a_failure_has_its_cause_and_the_code_1(served: Shell, line: str, message: str) -> None:
    done = served("pki", *line.split())

    assert (done.code, message in done.err) == (1, True), done.err


@pytest.mark.parametrize("mount", ["root", "sub"])
def test_the_health_check_agrees_with_the_real_client(served: Shell, single: Cluster, mount: str) -> None:
    address = single.leader().address
    for line in (
        "write root/roles/wide allowed_domains=w*.a.test allow_glob_domains=true key_type=ec",
        "write root/issue/wide common_name=www.a.test",
        "write sub/roles/narrow allowed_domains=a.test allow_localhost=false",
        "write sub/config/crl auto_rebuild=true",
        "write sub/config/auto-tidy enabled=true tidy_cert_store=true interval_duration=72h pause_duration=2s",
        f"write sub/config/cluster path={address}/v1/sub",
        "write sub/config/acme enabled=true",
        "secrets tune -audit-non-hmac-response-keys=private_key -allowed-response-headers=Link sub",
    ):
        run(served, line)
    variables = environment(served.home, BAO_ADDR=address, BAO_TOKEN=single.token)
    real = subprocess.run(
        ["bao", "pki", "health-check", "-format=json", mount], capture_output=True, env=variables, check=False
    )
    assert real.stdout, real.stderr

    def summary(report: Any) -> Any:
        return {name: sorted((each["status"], each["endpoint"]) for each in found) for name, found in report.items()}

    assert summary(result(served, f"pki health-check {mount}", real.returncode)) == summary(json.loads(real.stdout))


def test_the_configuration_and_the_indicator_decide_the_exit_code(served: Shell) -> None:
    file = served.home / "health.json"
    config = {
        "ca_validity_period": {"enabled": True, "root_expiry_warning": "400d"},
        "hardware_backed_root": {"enabled": True},
    }
    file.write_text(json.dumps(config), encoding="utf-16")
    check = f"pki health-check -default-disabled -health-config={file}"

    report = result(served, f"{check} root", 3)

    assert [found[0]["status"] for found in report.values()] == ["warning", "informational"]
    assert "\nwarning " in run(served, f"{check} -return-indicator=critical root")


def test_a_token_without_permissions_still_gets_the_public_checks(served: Shell) -> None:
    served.set(BAO_TOKEN=run(served, "token create -policy=default -field=token"))

    report = result(served, "pki health-check root", 6)

    assert [each["status"] for each in report["crl_validity_period"]] == ["insufficient_permissions", "ok", "ok"]


@pytest.mark.usefixtures("served")
def test_a_crl_near_its_end_is_critical(single: Cluster) -> None:
    mount = findings.Mount(Client(Settings(single.leader().address, single.token)), "root")
    mount.now += dt.timedelta(hours=70)

    report = health.examine(mount, health.configured(health.DEFAULTS, is_default_enabled=True))

    assert report["crl_validity_period"][0].status is findings.Status.CRITICAL


@pytest.mark.parametrize(
    ("config", "message"),
    [
        ("{", "Failed to read"),
        ("[]", "must be a JSON object"),
        ('{"typo": {}}', "unknown name 'typo'"),
        ('{"tidy_last_run": {"last_run_warning": "soon"}}', "expected one like 2d"),
        ('{"too_many_certs": {"enabled": "perhaps"}}', "expected one like true"),
    ],
)
def test_an_invalid_health_configuration_is_rejected(shell: Shell, config: str, message: str) -> None:
    assert message in shell("pki", "health-check", "-health-config=-", "pki", stdin=config).err
