"""OpenBao's issuers with an external key or with ML-DSA, after an import. The source's transit holds the external key."""

import pytest

from tests.e2e.importing.moves import started_move
from tests.e2e.importing.test_keys import crl_of, differences
from tests.engines.pki.world import parsed
from tests.support.harness import wait_until

pytestmark = pytest.mark.suite("import")
CONFIG = "sys/external-keys/configs/old"
ROOTS = {"kms": {"external_key_ref": "old:ca"}, "internal": {"key_type": "mldsa", "key_bits": 65}}


@pytest.fixture(scope="module")
def moved(tmp_path_factory):
    with started_move(tmp_path_factory.mktemp("move"), "bao") as move:
        source = move.source
        for kind in ("pki", "transit"):
            source.write(f"sys/mounts/{kind}", type=kind)
        source.write("transit/keys/ca", type="ecdsa-p384")
        source.write(CONFIG, plugin="transit", address=source.address, token=source.token, mount_path="transit")
        source.write(f"{CONFIG}/keys/ca", name="ca", version=1)
        source.write(f"{CONFIG}/keys/ca/grants/pki")
        source.write("pki/roles/any", allow_any_name=True, key_type="mldsa", ttl="1h")
        for name, fields in ROOTS.items():
            source.write(f"pki/root/generate/{name}", common_name=name, issuer_name=name, key_name=name, **fields)
            issued = source.write(f"pki/issuer/{name}/issue/any", common_name="a")["data"]
            source.write("pki/revoke", serial_number=issued["serial_number"])
        move.run()
        yield move


@pytest.mark.parametrize("name", ROOTS)
def test_an_issuer_keeps_its_key_and_its_crl(moved, name):
    wait_until(lambda: not moved.target.read(f"pki/issuer/{name}").get("crl_overdue"), "the CRL is signed")
    root, crl = parsed(moved.source.read(f"pki/issuer/{name}")), crl_of(moved.target, name)

    issued = moved.target.write(f"pki/issuer/{name}/issue/any", common_name="a")["data"]

    assert (
        moved.findings("pki/")
        == differences(moved, f"pki/key/{name}")
        == differences(moved, f"pki/issuer/{name}")
        == {}
    )
    assert (len(crl), crl.is_signature_valid(root.public_key())) == (1, True)
    # OpenBao verifies the certificate, and reads the key.
    moved.source.write("pki/revoke-with-key", certificate=issued["certificate"], private_key=issued["private_key"])


@pytest.mark.parametrize(("name", "key_type"), [("kms", "external-key"), ("internal", "mldsa")])
def test_the_command_line_reissues_it(moved, name, key_type):
    issuer, fields = f"pki/issuer/{name}", ["external_key_ref=old:ca"] * (name == "kms")

    done = moved.command(
        "pki",
        "reissue",
        f"-type={name}",
        f"-issuer_name=sub-{name}",
        issuer,
        issuer,
        "pki",
        "common_name=sub",
        "ttl=1h",
        *fields,
    )

    assert done.returncode == 0, done.stderr
    key_id = moved.target.read(f"pki/issuer/sub-{name}")["key_id"]
    assert moved.target.read(f"pki/key/{key_id}")["key_type"] == key_type


def test_the_health_check_reports_an_overdue_crl(moved, tmp_path):
    checks = tmp_path / "checks.json"
    checks.write_text('{"hardware_backed_root": {"enabled": true}}')
    moved.target.call("DELETE", f"{CONFIG}/keys/ca/grants/pki")
    moved.target.write("pki/config/crl", expiry="50h")

    report = moved.command("pki", "health-check", "-format=json", f"-health-config={checks}", "pki").stdout
    moved.target.write(f"{CONFIG}/keys/ca/grants/pki")

    assert "A new CRL is due" in report
    assert "key is not stored in the mount" in report
