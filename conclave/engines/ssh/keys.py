"""SSH keys: reads them as people paste them, and generates them. RSA, ECDSA, Ed25519 and security keys; no DSA."""

import binascii
from typing import Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from msgspec import Struct

from conclave.sdk import InvalidRequest
from conclave.sdk.crypto import check_rsa
from conclave.sdk.formats import TextError, clean_value, pem

PrivateKey = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey

TEXT_CHARACTERS_MAX: Final = 16 << 10
"""The longest accepted key; a private key of RSA-8192 takes 6.5 KB."""
RSA_SIGNED_BITS: Final = range(1024, 16385)
"""The sizes of clients' public keys that get a certificate: all that OpenSSH accepts."""
RSA_BITS_MIN: Final = 2048
"""The least size of a generated key, and of the key of an *issuer*, which signs certificates."""
RSA_GENERATED_BITS_MAX: Final = 4096
RSA_IMPORTED_BITS_MAX: Final = 8192
"""Larger keys would take too long to generate, or to sign with."""
_ED25519_START: Final = b"\0\0\0\x0bssh-ed25519\0\0\0\x20"
"""An Ed25519 key's blob before its 32 bytes: the length of the name, the name, and the length of the key."""
_CURVES: Final[dict[int, ec.EllipticCurve]] = {256: ec.SECP256R1(), 384: ec.SECP384R1(), 521: ec.SECP521R1()}


class KeyKind(Struct, frozen=True):
    """The algorithm and size of a key."""

    name: str  # in OpenSSH: "ssh-rsa"
    short_names: tuple[str, ...]  # in roles and requests
    bits: int = 0  # 0 for algorithms with a single size


KINDS: Final = {
    kind.name: kind
    for kind in (
        KeyKind("ssh-rsa", ("rsa",)),
        KeyKind("ssh-ed25519", ("ed25519",)),
        *(KeyKind(f"ecdsa-sha2-nistp{bits}", ("ecdsa", "ec"), bits) for bits in _CURVES),
        KeyKind("sk-ssh-ed25519@openssh.com", ()),
        KeyKind("sk-ecdsa-sha2-nistp256@openssh.com", ()),
    )
}


class PublicKey(Struct, frozen=True):
    """A valid public key."""

    kind: KeyKind
    blob: bytes  # RFC 4253, section 6.6: the algorithm's name, then the key's fields


def parse_public(text: str) -> PublicKey:
    """Parse the line of a `.pub` file, or only its base64.

    Raises:
        InvalidRequest: it is not a supported public key.
    """
    # A key starts with the length of its algorithm's name in four bytes. Three of them are zero, which is "AAAA" in Base64.
    # The key is the line's second word, or its first if the algorithm's name is left out.
    words = [word for word in clean_value(text).split(maxsplit=2)[:2] if word.startswith("AAAA")]
    encoded = words[0] if words else ""
    try:
        blob = binascii.a2b_base64(encoded, strict_mode=True)
        name_length = int.from_bytes(blob[:4])
        kind = KINDS[blob[4 : 4 + name_length].decode()]
        if blob[:-32] == _ED25519_START:  # any 32 bytes may follow, so the library's parser would add only time
            return PublicKey(kind, blob)
        key = serialization.load_ssh_public_key(f"{kind.name} {encoded}".encode())
    except ValueError, LookupError, NotImplementedError, UnsupportedAlgorithm:
        raise InvalidRequest(f"failed to parse public_key as SSH key: {_problem(text)}") from None
    if not isinstance(key, rsa.RSAPublicKey):
        return PublicKey(kind, blob)
    if key.key_size not in RSA_SIGNED_BITS:
        raise InvalidRequest(f"public_key has {key.key_size} bits, which OpenSSH does not accept")
    return PublicKey(_rsa(key.key_size), blob)


def _problem(text: str) -> str:
    if "PRIVATE KEY" in text:
        return "this is a private key; send the .pub file"
    if "BEGIN" in text:
        return "convert it to OpenSSH's format with `ssh-keygen -i`"
    if "-cert-v01@" in text:
        return "this is a certificate; send the key's own .pub file"
    return "expected the complete, unwrapped line of a .pub file with an RSA, ECDSA or Ed25519 key"


def parse_private(text: str) -> PrivateKey:
    """Parse and check an issuer's private key, in OpenSSH's format or PEM. Slow for RSA: only for threads.

    Raises:
        InvalidRequest: it is not a supported private key.
    """
    try:
        data = pem.private_key(text.encode(), "private_key").encode()
        is_openssh = data.startswith(b"-----BEGIN OPENSSH")
        load = serialization.load_ssh_private_key if is_openssh else serialization.load_pem_private_key
        # An RSA key is validated below, by `check_rsa`, once its size is known to be within the limit.
        key = load(data, None, unsafe_skip_rsa_key_validation=True)
        if not isinstance(key, PrivateKey):
            raise InvalidRequest("private_key must be an RSA, ECDSA or Ed25519 key")
        if isinstance(key, rsa.RSAPrivateKey):
            if not RSA_BITS_MIN <= key.key_size <= RSA_IMPORTED_BITS_MAX:
                raise InvalidRequest(f"an RSA issuer has {RSA_BITS_MIN} to {RSA_IMPORTED_BITS_MAX} bits")
            check_rsa(key)
        public_line(key)  # rejects curves that SSH does not have
    except TextError as error:
        problem = error.problem
    except TypeError:
        problem = "it has a passphrase; remove that from a copy with `ssh-keygen -p`"
    except ValueError, LookupError, NotImplementedError, UnsupportedAlgorithm:
        problem = "it is corrupt, or of a type that SSH does not support"
    else:
        return key
    raise InvalidRequest(f"could not parse private_key provided value: {problem}")


def kind_to_generate(name: str, bits: int) -> KeyKind:
    """Return the kind for the fields `key_type` and `key_bits`.

    Raises:
        InvalidRequest: no such key can be generated.
    """
    if name in ("", "rsa", "ssh-rsa"):
        bits = bits or RSA_GENERATED_BITS_MAX
        if bits < RSA_BITS_MIN:
            raise InvalidRequest(f"refusing to generate weak {name} key: {bits} bits < {RSA_BITS_MIN} bits")
        if bits > RSA_GENERATED_BITS_MAX or bits % 8:
            raise InvalidRequest(f"key_bits must be a multiple of 8, and at most {RSA_GENERATED_BITS_MAX}")
        return _rsa(bits)
    if name in ("ec", "ecdsa"):
        if bits and bits not in _CURVES:
            raise InvalidRequest(f"unknown ECDSA key pair algorithm and bits: {name} / {bits}")
        return KINDS[f"ecdsa-sha2-nistp{bits or 256}"]
    kind = KINDS.get("ssh-ed25519" if name == "ed25519" else name)
    if kind is None or name.startswith("sk-"):  # A security key is generated in its own device.
        raise InvalidRequest(f"unknown ssh key pair algorithm: {name}")
    return kind


def _rsa(bits: int) -> KeyKind:
    return KeyKind("ssh-rsa", ("rsa",), bits)


def generate(kind: KeyKind) -> PrivateKey:
    """Generate a key. Slow for RSA: only for threads."""
    if kind.name == "ssh-rsa":
        return rsa.generate_private_key(65537, kind.bits)
    return ec.generate_private_key(_CURVES[kind.bits]) if kind.bits else ed25519.Ed25519PrivateKey.generate()


def public_line(key: PrivateKey) -> str:
    """Return the content of a key's `.pub` file."""
    return key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode() + "\n"


def private_text(key: PrivateKey) -> str:
    """Return the content of a key's private file."""
    form = PrivateFormat.OpenSSH if isinstance(key, ed25519.Ed25519PrivateKey) else PrivateFormat.TraditionalOpenSSL
    return key.private_bytes(Encoding.PEM, form, NoEncryption()).decode()
