"""The import of a real OpenBao whose keys are in another one."""

import pytest

from tests.e2e.external_keys.holders import link
from tests.e2e.external_keys.judge import Judge
from tests.e2e.importing.moves import started_move
from tests.support.harness import wait_until

pytestmark = pytest.mark.suite("external_keys")
PURE_TYPES = ["ed25519", "mldsa-44"]


@pytest.fixture(scope="module")
def move(tmp_path_factory, bao):
    with started_move(tmp_path_factory.mktemp("move"), "bao") as started:
        link(started.source, "ca", bao)
        started.source.write("ca-transit/keys/data/config", exportable=True)
        for kind in PURE_TYPES:
            bao.server.write(f"held/keys/{kind}", type=kind)
            started.source.write(f"sys/external-keys/configs/ca/keys/{kind}", name=kind, version=1)
            started.source.write(f"sys/external-keys/configs/ca/keys/{kind}/grants/ca-transit")
            started.source.write(f"ca-transit/keys/{kind}", type="external-key", external_key_ref=f"ca:{kind}")
        started.run()
        yield started


def test_the_issuer_signs(move, tmp_path):
    leaf = move.target.write("ca/issue/web", common_name="www.acme.test")["data"]["certificate"]

    assert Judge(tmp_path, move.source.node, "ca").by_crl(leaf) == "leaf.pem: OK"
    judge = Judge(tmp_path, move.target.node, "ca")
    assert judge.by_ocsp(leaf) == "good"
    wait_until(lambda: judge.by_crl(leaf) == "leaf.pem: OK", "the CRLs are signed", poll_seconds=0.5)


@pytest.mark.parametrize(("key", "options"), [("data", {}), ("data", {"associated_data": "YQ=="}), ("root", {})])
def test_each_server_opens_the_ciphertexts_of_the_other(move, key, options):
    for one, other in ((move.source, move.target), (move.target, move.source)):
        sealed = one.write(f"ca-transit/encrypt/{key}", plaintext="aGk=", **options)["data"]["ciphertext"]

        assert other.write(f"ca-transit/decrypt/{key}", ciphertext=sealed, **options)["data"] == {"plaintext": "aGk="}


def test_the_report_has_the_entry_that_earlier_data_keys_need(move, bao):
    advice = f'add "address={bao.server.address};mount_path=held;name=data" to non_seal_keys'
    sealed = move.source.write("ca-transit/encrypt/data", plaintext="A" * 43 + "=")["data"]["ciphertext"]

    status, refusal = move.target.node.request(
        "POST", "ca-transit/decrypt/data", {"ciphertext": sealed}, move.target.token
    )

    (note,) = (each for each in move.report["changed"] if each["path"] == "sys/external-keys/configs/ca/keys/data")
    assert advice in note["remedy"]
    assert status == 400
    assert advice in refusal["errors"][0]


@pytest.mark.parametrize("key", ["root", "intermediate"])
@pytest.mark.parametrize(("verb", "field"), [("sign", "signature"), ("hmac", "hmac")])
def test_each_server_verifies_the_signatures_of_the_other(move, key, verb, field):
    for one, other in ((move.source, move.target), (move.target, move.source)):
        proof = {field: one.write(f"ca-transit/{verb}/{key}", input="aGk=")["data"][field]}

        assert other.write(f"ca-transit/verify/{key}", input="aGk=", **proof)["data"]["valid"]


@pytest.mark.parametrize(
    ("signed_with", "verified_with"), [({"marshaling_algorithm": "jws"},) * 2, ({"prehashed": True}, {})]
)
def test_signatures_verify_whose_options_openbao_has_ignored(move, signed_with, verified_with):
    message = "A" * 43 + "="
    signature = move.source.write("ca-transit/sign/intermediate", input=message, **signed_with)["data"]["signature"]

    checked = move.target.write("ca-transit/verify/intermediate", input=message, signature=signature, **verified_with)

    assert checked["data"]["valid"]


@pytest.mark.parametrize("key", PURE_TYPES)
@pytest.mark.parametrize(
    ("suffix", "options"),
    [("", {}), ("/sha2-256", {}), ("", {"algorithm": "sha2-384"}), ("", {"hash_algorithm": "sha2-512"})],
)
def test_both_servers_apply_a_named_hash_to_keys_that_need_none(move, key, suffix, options):
    for one, other in ((move.source, move.target), (move.target, move.source)):
        fields = {"input": "aGk=", **options}
        signature = one.write(f"ca-transit/sign/{key}{suffix}", **fields)["data"]["signature"]

        assert other.write(f"ca-transit/verify/{key}{suffix}", signature=signature, **fields)["data"]["valid"]


def test_a_key_stays_the_same_but_is_not_exportable(move):
    path = "ca-transit/keys/data"

    assert move.target.read(path) == move.source.read(path) | {"exportable": False}
    assert list(move.findings("ca-transit")) == [path]


def test_public_keys_are_fetched_and_stored(move, bao):
    path = "export/public-key/intermediate/latest"

    wait_until(lambda: move.target.send("GET", f"ca-transit/{path}").is_success, "the public key is stored")

    assert (
        move.target.read(f"ca-transit/{path}")["keys"]["1"].strip()
        == bao.server.read(f"held/{path}")["keys"]["1"].strip()
    )
