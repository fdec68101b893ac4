"""Golden bytes of what engines keep: records of release 0.1.0 open, and what is written has only new fields at the end."""

import msgspec
import pytest
from msgspec import Struct

from conclave.engines.kubernetes_signer import config as signer_config
from conclave.engines.kubernetes_signer import external_keys, keyring, rules
from conclave.engines.kv.authors import Author
from conclave.engines.kv.records import Secret, Upkeep, Version
from conclave.engines.ssh.issuers import Issuer, Issuers
from conclave.engines.ssh.passwords import Password
from conclave.engines.ssh.roles import Role
from conclave.engines.totp import engine as totp
from conclave.engines.transit.imports import WrappingKey
from conclave.engines.transit.keyset import Key, KeyVersion
from conclave.sdk.key_pairs import KeyPair
from conclave.sdk.totp import CodeKey

VERSIONS = "82" + "01" + "9405c4046b6b6b6bc40468686868a0" + "02" + "9406c4046c6c6c6cc40469696969a3707562"
VERSIONS_WITH_REFERENCES = "82019605c4046b6b6b6bc40468686868a0a0a0029606c4046c6c6c6cc40469696969a3707562a0a0"
VERSIONS_WITH_CHAINS = (
    "82" + "01" + "9505c4046b6b6b6bc40468686868a0a0" + "02" + "9506c4046c6c6c6cc40469696969a3707562a0"
)
KEY_FIELDS = "a16b" + "ac6165733235362d67636d3936" + VERSIONS + "02010000" + "c3c3c2c2c2c2" + "cd0e10" + "00"
KEY = Key(
    "k",
    "aes256-gcm96",
    {1: KeyVersion(5, b"kkkk", b"hhhh"), 2: KeyVersion(6, b"llll", b"iiii", "pub")},
    latest_version=2,
    is_derived=True,
    is_convergent=True,
    auto_rotate_period_seconds=3600,
)
SECRET = Secret(
    created_ns=1,
    updated_ns=2,
    current_version=3,
    oldest_version=2,
    versions={2: Version(5), 3: Version(6, 7, is_destroyed=True, created_by=1, deleted_by=2)},
    max_versions=4,
    cas_required=True,
    delete_version_after_seconds=8,
    custom_metadata={"a": "b"},
    metadata_version=9,
    metadata_cas_required=True,
    newest_data=b"{}",
    older_data={2: b"[]"},
    authors={1: Author("a", "o", "c", is_entity=True)},
    updated_by=1,
    upkeep=Upkeep("o", 1, 2),
)
SECRET_SETTINGS = "04c30881a161a16209c3" + "c4027b7d" + "8102c4025b5d"
SECRET_FIELDS = "01020302" + "8202950500c2000003950607c30102" + SECRET_SETTINGS + "810194a161a16fa163c3" + "01"
SECRET_BYTES = "dc0010" + SECRET_FIELDS + "93a16f0102"

PUBLIC, PUBLIC_BYTES = keyring.Public("i", "a", "p"), "93a169a161a170"
KEYRING = keyring.Keyring(keyring.Key(PUBLIC, KeyPair({}, b"k"), 1, 2, 3), None, [keyring.Retired(PUBLIC, 4, 5, 6)])


@pytest.mark.parametrize(
    ("record", "written"),
    [
        (KEY, "dc0014" + KEY_FIELDS.replace(VERSIONS, VERSIONS_WITH_REFERENCES) + "c2c3c2c2" + "00"),
        (Issuers({"i": Issuer("i", "n", b"k", "p")}, "i"), "92" + "81a169" + "95a169a16ec4016ba170a0" + "a169"),
        (
            Role("ca", "u", "*", ttl=1, max_ttl=2, allow_user_certificates=True, allow_subdomains=True),
            "dc001ea26361a175a12aa0a016" + "a764656661756c74" * 2 + "01021e" + "c3c2c2a0c2c3c2a080a080a080" + "c2" * 6,
        ),
        (Password("u", "i", "r", 5, 4), "95a175a169a1720504"),
        (totp.Key(CodeKey(b"k"), "i", "a", 1), "94" + "94c4016ba453484131061e" + "a169a16101"),
        (totp.UsedCodes({"1": 2}), "9181a13102"),
        (SECRET, "dc0010" + SECRET_FIELDS + "96a16f0102c000c0"),
        (signer_config.Config("i", "a", 1, 2, 3), "95a169a161010203"),
        (KEYRING, "93" + "95" + PUBLIC_BYTES + "9280c4016b010203" + "c0" + "9194" + PUBLIC_BYTES + "040506"),
        (rules.Rules({"r": rules.Rule(["n"], ["s"], ["a"], 1, denies=True)}), "9181a172" + "9591a16e91a17391a16101c3"),
        (
            external_keys.Entries({"e": external_keys.Entry([PUBLIC], 1, 2, 3)}),
            "9181a165" + "9491" + PUBLIC_BYTES + "010203",
        ),
        (WrappingKey(b"der", "pem"), "92" + "c403646572" + "a370656d"),
    ],
)
def test_a_record_has_this_layout(record: Struct, written: str) -> None:
    assert msgspec.msgpack.encode(record).hex() == written
    assert msgspec.msgpack.decode(bytes.fromhex(written), type=type(record)) == record


def test_a_secret_without_owner_and_deadlines_opens() -> None:
    assert msgspec.msgpack.decode(bytes.fromhex("9f" + SECRET_FIELDS), type=Secret).upkeep is None


def test_a_key_of_release_0_1_0_opens() -> None:
    assert msgspec.msgpack.decode(bytes.fromhex("9f" + KEY_FIELDS), type=Key) == KEY


def test_a_key_without_the_field_for_imported_nonces_opens() -> None:
    written = "dc0013" + KEY_FIELDS.replace(VERSIONS, VERSIONS_WITH_CHAINS) + "c2c3c2c2"

    assert msgspec.msgpack.decode(bytes.fromhex(written), type=Key) == KEY


def test_a_secret_without_authors_opens() -> None:
    written = "9d01020302" + "8202930500c203930607c3" + SECRET_SETTINGS
    versions = {2: Version(5), 3: Version(6, 7, is_destroyed=True)}

    opened = msgspec.msgpack.decode(bytes.fromhex(written), type=Secret)

    assert opened == msgspec.structs.replace(SECRET, versions=versions, authors={}, updated_by=0, upkeep=None)


def test_a_secret_without_generated_keys_opens() -> None:
    assert msgspec.msgpack.decode(bytes.fromhex(SECRET_BYTES), type=Secret) == SECRET
