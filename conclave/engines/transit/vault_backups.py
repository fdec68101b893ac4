"""Converts a backup of Vault or OpenBao, which is JSON, into a key. The caller checks the result like any other backup.

The document has the key's settings with its usable versions, and an archive of all versions that were not trimmed. The two
servers number the newer types differently. A snapshot has the same two parts as separate records (`importing.py`).

Vault calls the record of a key its *policy*; that has nothing to do with the policies of tokens. *Convergent* encryption
gives equal plaintexts the same ciphertext. Vault has had three *schemes* for it, each called a `convergent_version`. Conclave
encrypts with the third, and decrypts the second. It rejects a key if any version has the first scheme, or if the latest
version has the second.

Source: backups measured with Vault 2.0.1 and OpenBao 2.7.2.
"""

import re
from collections.abc import Callable
from datetime import datetime
from typing import Annotated, Final

import msgspec
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, mldsa, rsa
from msgspec import Meta, Raw, Struct, field

from conclave.engines.transit import primitives
from conclave.engines.transit.keyset import HMAC_KEY_BYTES, VERSIONS_MAX, Key, KeyVersion
from conclave.engines.transit.primitives import ALL_TYPES, EXTERNAL, KeyType, PrivateKey, PublicKey
from conclave.sdk import InvalidRequest
from conclave.sdk.formats import NANOSECONDS, pem

VALUES_MAX: Final = 40 * VERSIONS_MAX
"""The most JSON values in a backup, estimated by its commas. A version has up to 20, in the policy and in the archive."""
VERSION_BYTES_MAX: Final = 128 << 10
"""An RSA key with the longest certificate chain takes less."""
# A backup has the key's type as a number. For these types, it is the position in this tuple on both servers.
_COMMON_TYPES: Final = (
    "aes256-gcm96",
    "ecdsa-p256",
    "ed25519",
    "rsa-2048",
    "rsa-4096",
    "chacha20-poly1305",
    "ecdsa-p384",
    "ecdsa-p521",
    "aes128-gcm96",
    "rsa-3072",
)
_VAULT_TYPES: Final = dict(enumerate(_COMMON_TYPES)) | {11: "hmac"}
_OPENBAO_TYPES: Final = dict(
    enumerate((*_COMMON_TYPES, "hmac", "xchacha20-poly1305", "mldsa-44", "mldsa-65", "mldsa-87"))
) | {10_000: EXTERNAL.name}
_CURVES: Final = {"ecdsa-p256": ec.SECP256R1(), "ecdsa-p384": ec.SECP384R1(), "ecdsa-p521": ec.SECP521R1()}
_FROM_SEED: Final[dict[str, Callable[[bytes], PrivateKey]]] = {
    "ed25519": lambda key: ed25519.Ed25519PrivateKey.from_private_bytes(key[:32]),  # The public key follows.
    "mldsa-44": mldsa.MLDSA44PrivateKey.from_seed_bytes,
    "mldsa-65": mldsa.MLDSA65PrivateKey.from_seed_bytes,
    "mldsa-87": mldsa.MLDSA87PrivateKey.from_seed_bytes,
}
# The values of `_Policy.kdf`, the key derivation function.
_COUNTER_KDF = 0
_HKDF = 1
_CONVERGENT_VERSION: Final = 3
_REWRAP: Final = "rewrap its data to a new key on the old server"
_RSA_BITS_MAX: Final = 4096
_FRACTION: Final = re.compile(r"\.(\d{1,9})")
type _Count = Annotated[int, Meta(ge=0, lt=10**9)]


class UnsupportedKey(Exception):
    """A key has a feature that Conclave lacks."""

    def __init__(self, feature: str, remedy: str) -> None:
        super().__init__(feature)
        self.feature = feature
        self.remedy = remedy


class _Rsa(Struct, rename="pascal"):
    n: int
    e: int
    d: int = 0
    primes: list[int] = []


class _Version(Struct):
    key: bytes | None = None
    hmac_key: bytes | None = None
    time: str = ""
    creation_time: int = 0
    ec_x: int | None = None
    ec_y: int | None = None
    ec_d: int | None = None
    rsa_key: _Rsa | None = None
    rsa_public_key: _Rsa | None = None
    public_key: str = ""
    convergent_version: int = 0
    certificate_chain: list[bytes] | None = None
    external_key_ref: str = ""


class _Policy(Struct):
    name: str
    type: int
    keys: dict[_Count, Raw]
    latest_version: _Count
    min_decryption_version: _Count = 1
    min_encryption_version: _Count = 0
    min_available_version: _Count = 0
    archive_min_version: _Count = 0  # the version at the start of the archive
    derived: bool = False
    kdf: int = _COUNTER_KDF
    convergent_encryption: bool = False
    convergent_version: int = 0  # for versions that state none
    exportable: bool = False
    allow_plaintext_backup: bool = False
    deletion_allowed: bool = False
    soft_deleted: bool | None = None  # only OpenBao writes it
    auto_rotate_period: Annotated[int, Meta(ge=0, le=2**63 - 1)] = 0  # nanoseconds
    version_template: str = ""
    is_imported: bool = field(default=False, name="Imported")
    allows_imported_rotation: bool = field(default=False, name="AllowImportedKeyRotation")


POLICY_FIELDS: Final = _Policy.__struct_encode_fields__
"""The fields of a key's record that are converted."""


class _Archive(Struct):
    keys: list[Raw] | None = None


class _Backup(Struct):
    policy: _Policy
    archived_keys: _Archive | None = None


def convert(document: bytes, random: Callable[[int], bytes]) -> Key:
    """Return the key in a backup. Slow: only for threads.

    Raises:
        InvalidRequest: it is corrupt, or its key is not supported.
    """
    if document.count(b",") > VALUES_MAX:
        raise InvalidRequest(f"a key has at most {VERSIONS_MAX} versions; trim it first")
    try:
        backup = msgspec.json.decode(document, type=_Backup)
        is_from_openbao = backup.policy.soft_deleted is not None
        return _key(backup, _versions(backup, VERSIONS_MAX), random, is_from_openbao=is_from_openbao)
    except UnsupportedKey as error:
        raise InvalidRequest(f"the backup has {error.feature}, which is not supported; {error.remedy}") from None
    except ValueError, OverflowError, RecursionError, msgspec.MsgspecError:  # Their messages could quote a key.
        raise InvalidRequest("the backup is corrupt") from None


def convert_records(
    policy: bytes, archive: bytes | None, random: Callable[[int], bytes], *, is_from_openbao: bool
) -> tuple[Key, list[int]]:
    """Return the key in the records of a snapshot, and its versions that have an older scheme of convergent encryption.

    Raises:
        UnsupportedKey: it cannot be used in Conclave.
        ValueError: a record is corrupt; the message may quote a key.
    """
    backup = _Backup(msgspec.json.decode(policy, type=_Policy), msgspec.json.decode(archive or b"{}", type=_Archive))
    given = _versions(backup, count_max=backup.policy.latest_version)  # in effect, without a limit
    older = [number for number, scheme in _schemes(backup.policy, given).items() if scheme != _CONVERGENT_VERSION]
    return _key(backup, given, random, is_from_openbao=is_from_openbao), older


def _key(backup: _Backup, given: dict[int, _Version], random: Callable[[int], bytes], *, is_from_openbao: bool) -> Key:
    policy = backup.policy
    type_names = _OPENBAO_TYPES if is_from_openbao else _VAULT_TYPES
    name = type_names.get(policy.type)
    if name is None:
        raise UnsupportedKey(f"a key of type {policy.type}, such as a managed key", _REWRAP)
    _check_supported(policy, given)
    kind = ALL_TYPES[name]
    versions = {number: _converted(kind, each, random) for number, each in given.items()}
    return Key(
        policy.name,
        kind.name,
        versions,
        latest_version=policy.latest_version,
        min_decryption_version=max(1, policy.min_decryption_version),
        min_encryption_version=policy.min_encryption_version,
        min_available_version=policy.min_available_version,
        is_derived=policy.derived,
        is_convergent=policy.convergent_encryption,
        is_exportable=policy.exportable,
        allows_plaintext_backup=policy.allow_plaintext_backup,
        allows_deletion=policy.deletion_allowed,
        is_soft_deleted=bool(policy.soft_deleted),
        auto_rotate_period_seconds=policy.auto_rotate_period // NANOSECONDS,
        key_size=len(versions[policy.latest_version].key) if kind.name == "hmac" else 0,
        is_imported=policy.is_imported,
        allows_rotation=not policy.is_imported or policy.allows_imported_rotation,
        derives_like_vault=policy.derived,
        has_counter_kdf=policy.derived and policy.kdf == _COUNTER_KDF,
    )


def _versions(backup: _Backup, count_max: int) -> dict[int, _Version]:
    """Return all versions by their numbers. If both parts have a version, the policy's copy counts, because it is newer."""
    policy = backup.policy
    archived = (backup.archived_keys or _Archive()).keys or []
    everything = dict(enumerate(archived, policy.archive_min_version)) | policy.keys
    oldest = max(1, policy.min_available_version)
    numbers = sorted(each for each in everything if oldest <= each <= policy.latest_version)
    if len(numbers) > count_max:
        raise InvalidRequest(f"a key has at most {count_max} versions; trim it first")
    if policy.latest_version not in numbers or any(len(everything[each]) > VERSION_BYTES_MAX for each in numbers):
        raise ValueError("the latest version is missing, or one is too large")
    return {each: msgspec.json.decode(everything[each], type=_Version) for each in numbers}


def _check_supported(policy: _Policy, versions: dict[int, _Version]) -> None:
    if policy.version_template:
        raise UnsupportedKey("a version_template", _REWRAP)
    if policy.derived and policy.kdf not in (_COUNTER_KDF, _HKDF):
        raise UnsupportedKey("an unknown key derivation function", _REWRAP)
    if not policy.convergent_encryption:
        return
    schemes = _schemes(policy, versions)
    if min(schemes.values()) < 2:  # Ciphertexts of the first scheme do not contain their nonces.
        raise UnsupportedKey("the first scheme of convergent encryption", _REWRAP)
    if schemes[policy.latest_version] != _CONVERGENT_VERSION or policy.kdf != _HKDF:
        raise UnsupportedKey("an unsafe scheme of convergent encryption", "rotate the key on the old server first")


def _schemes(policy: _Policy, versions: dict[int, _Version]) -> dict[int, int]:
    """Return the scheme of convergent encryption of each version; nothing for other keys."""
    if not policy.convergent_encryption:
        return {}
    return {number: each.convergent_version or policy.convergent_version for number, each in versions.items()}


def _converted(kind: KeyType, given: _Version, random: Callable[[int], bytes]) -> KeyVersion:
    created_ns = _created_ns(given)
    key = given.key or b""
    if kind.name == "hmac":
        hmac_key = key
    elif given.hmac_key:
        hmac_key = given.hmac_key
    else:  # The oldest versions have no HMAC key.
        hmac_key = random(HMAC_KEY_BYTES)
    if kind.is_symmetric:
        return KeyVersion(created_ns, key, hmac_key, external_ref=given.external_key_ref)
    private = _private_key(kind, given)
    public = private.public_key() if private else _public_key(kind, given)
    chain = (pem.enclosed("CERTIFICATE", primitives.encode_base64(each)) for each in given.certificate_chain or [])
    stored = primitives.private_bytes(private) if private else b""
    return KeyVersion(created_ns, stored, hmac_key, primitives.public_text(public), "\n".join(chain))


def _created_ns(given: _Version) -> int:
    # `time` is a text with up to nine decimals, but `datetime` keeps only six. So the fraction is parsed separately. If the
    # text is missing or not after 1970, `creation_time` counts, which has whole seconds.
    seconds = int(datetime.fromisoformat(_FRACTION.sub("", given.time)).timestamp()) if given.time else 0
    fraction = _FRACTION.search(given.time)
    if seconds <= 0:
        seconds = given.creation_time
        fraction = None
    if not 0 <= seconds < 2**33:
        raise ValueError("the time of creation is out of range")
    fraction_ns = int(fraction[1].ljust(9, "0")) if fraction else 0
    return seconds * NANOSECONDS + fraction_ns


def _private_key(kind: KeyType, given: _Version) -> PrivateKey | None:
    """Return None if the version has only a public key."""
    if kind.name in _FROM_SEED:
        return _FROM_SEED[kind.name](given.key) if given.key else None
    if kind.name in _CURVES:
        return ec.EllipticCurvePrivateNumbers(given.ec_d, _point(kind, given)).private_key() if given.ec_d else None
    if given.rsa_key is None:
        return None
    public = _modulus(given.rsa_key)
    d = given.rsa_key.d
    p, q = given.rsa_key.primes
    if not all(2 < each < public.n for each in (d, p, q)):
        raise ValueError("the numbers of the RSA key are out of range")
    numbers = rsa.RSAPrivateNumbers(
        p, q, d, dmp1=d % (p - 1), dmq1=d % (q - 1), iqmp=pow(q, -1, p), public_numbers=public
    )
    return numbers.private_key(unsafe_skip_rsa_key_validation=True)


def _public_key(kind: KeyType, given: _Version) -> PublicKey:
    if kind.name in _CURVES:
        return _point(kind, given).public_key()
    if given.rsa_public_key:
        return _modulus(given.rsa_public_key).public_key()
    return primitives.load_public(given.public_key)


def _point(kind: KeyType, given: _Version) -> ec.EllipticCurvePublicNumbers:
    return ec.EllipticCurvePublicNumbers(given.ec_x or 0, given.ec_y or 0, _CURVES[kind.name])


def _modulus(given: _Rsa) -> rsa.RSAPublicNumbers:
    if given.n.bit_length() > _RSA_BITS_MAX or not 2 < given.e < given.n:
        raise ValueError("the numbers of the RSA key are out of range")
    return rsa.RSAPublicNumbers(given.e, given.n)
