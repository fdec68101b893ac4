"""Reads the *old* public keys of a Kubernetes cluster: those of the service account tokens that it has signed itself.

When Conclave takes over the signing, it publishes these keys too, so that the earlier tokens stay valid. A private key is
never sent or shown.
"""

from collections.abc import Sequence

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_public_key
from cryptography.x509 import load_pem_x509_certificate

from conclave.formats import pem
from conclave.formats.text import TextError


def public_keys(content: bytes, source: str) -> list[str]:
    """Return each key of a file for `--service-account-key-file`, in a form that is the same for equal keys.

    Raises:
        TextError: there is a private key, a key that Kubernetes cannot use, or none.
    """
    found = pem.objects(content, source)
    if any("PRIVATE" in label for label, _ in found):
        raise TextError(source, "contains a private key; extract the public one with `openssl pkey -pubout -in FILE`")
    if not found:
        raise TextError(source, "contains no public key in PEM form")
    return [_canonical(label, text.encode(), source) for label, text in found]


def algorithm_of(keys_pem: Sequence[str]) -> str:
    """Return the algorithm of a cluster's old keys, for its new signing key; empty without any old keys.

    If any key is an RSA key, it is RS256, which the most verifiers support. Otherwise the first key's curve decides.
    """
    keys = [load_pem_public_key(each.encode()) for each in keys_pem]
    if not keys:
        return ""
    curve_bits = [key.key_size for key in keys if isinstance(key, ec.EllipticCurvePublicKey)]
    has_rsa_key = len(curve_bits) < len(keys)
    if has_rsa_key:
        return "RS256"
    return {384: "ES384", 521: "ES512"}.get(curve_bits[0], "ES256")


def _canonical(label: str, block: bytes, source: str) -> str:
    try:
        key = load_pem_x509_certificate(block).public_key() if label == "CERTIFICATE" else load_pem_public_key(block)
    except ValueError, UnsupportedAlgorithm:
        raise TextError(source, "contains something other than public keys and certificates") from None
    if not isinstance(key, rsa.RSAPublicKey | ec.EllipticCurvePublicKey):
        raise TextError(source, "Kubernetes verifies tokens only with RSA and ECDSA keys")
    return key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
