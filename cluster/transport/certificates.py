"""The cluster's own certificates: each cluster has one authority, each member one certificate, and nothing else is trusted.

A member's certificate contains its name as a URI (`conclave://<cluster id>/<raft id>`). Raft ids are never reused, so a
certificate cannot outlive its member: the certificate of a removed member is rejected by id (`tls.py`). Connections use
TLS 1.3 only, and both sides verify.

The authority's private key belongs to the core, which stores it encrypted; this module has it only while it signs a
certificate. A node's own key and certificate are stored unencrypted in its data directory (mode 0600), because a sealed node
takes part, too.

A member's certificate is valid for 30 days and renewed after half of that; the authority's is valid for 10 years.
`cluster/membership/renewal.py` has the rules. A member's certificate never outlives its authority's.

`cluster/membership/authority.py` replaces an authority. The old authority's key then signs a certificate for the new key: a
*link*. A member presents its links with its certificate, so a peer that trusts only the old authority still accepts it. In a
`certificate_pem`, the member's certificate comes first, followed by the links. In an `authority_pem`, the current authority
comes first, followed by replaced ones that are still trusted.

Algorithms: ECDSA on P-256 with SHA-256 (FIPS 186-5); X.509 as in RFC 5280.
"""

import contextlib
import datetime as dt
import functools
import itertools
import ssl
from typing import Any, Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from conclave.cluster.errors import JoinRejected
from conclave.formats.pem import as_file

AUTHORITY_VALIDITY: Final = dt.timedelta(days=3650)
MEMBER_VALIDITY: Final = dt.timedelta(days=30)
CLOCK_SKEW: Final = dt.timedelta(days=1)
"""Certificates are valid from this long before their creation, for peers whose clocks are behind."""
COMMON_NAME_BYTES_MAX: Final = 64
"""RFC 5280, appendix A.1 (`ub-common-name`); counted in bytes of UTF-8, as the library does."""
SCHEME: Final = "conclave://"
LINKS_MAX: Final = 8
"""Links to earlier authorities that follow a certificate; each adds 500 bytes to a handshake."""


def new_private_key() -> bytes:
    """Return a new private key, PEM."""
    return _private_pem(ec.generate_private_key(ec.SECP256R1()))


def new_request(private_key_pem: bytes, node_id: str) -> bytes:
    """Return a certificate signing request, PEM. The name is informative; the signer determines the certificate's content."""
    request = x509.CertificateSigningRequestBuilder().subject_name(_name(node_id))
    return request.sign(_load_key(private_key_pem), hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def new_authority(cluster_id: str, now: dt.datetime) -> tuple[bytes, bytes]:
    """Return a new cluster authority: its certificate and its private key, PEM each."""
    key_pem = new_private_key()
    return authority_with(key_pem, cluster_id, now), key_pem


def authority_with(key_pem: bytes, cluster_id: str, now: dt.datetime, *, signer_pem: bytes = b"") -> bytes:
    """Return a certificate for an authority's key, PEM. It is self-signed, unless it is a link.

    All certificates for the same key and cluster are interchangeable: they verify the same members.

    Args:
        signer_pem: the key of the previous authority, for a link. The old and the new authority have the same name, so the
            link does not count towards the path length, which is 0 (RFC 5280, section 4.2.1.9).
    """
    signer = _load_key(signer_pem) if signer_pem else None
    return _authority_certificate(_load_key(key_pem), _name(f"Conclave cluster {cluster_id}"), now, signer)


def split(pem: bytes) -> list[bytes]:
    """Return the single certificates of a PEM."""
    return [each.public_bytes(serialization.Encoding.PEM) for each in x509.load_pem_x509_certificates(pem)]


def is_issued_by(certificate_pem: bytes, authority_pem: bytes) -> bool:
    """Tell whether an authority has signed a certificate directly, without a link."""
    certificate = x509.load_pem_x509_certificate(certificate_pem)
    authority = x509.load_pem_x509_certificate(authority_pem)
    return _is_issued_by(certificate, authority)


def _is_issued_by(certificate: x509.Certificate, authority: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(authority)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


def renewed_authority(authority_pem: bytes, authority_key_pem: bytes, now: dt.datetime) -> bytes:
    """Return the authority's certificate; in the second half of its life, a new one for the same key and name."""
    authority = x509.load_pem_x509_certificate(authority_pem)
    if not is_due(authority_pem, AUTHORITY_VALIDITY, now):
        return authority_pem
    return _authority_certificate(_load_key(authority_key_pem), authority.subject, now)


def is_authority_key(authority_pem: bytes, authority_key_pem: bytes) -> bool:
    """Tell whether a private key is the authority's; False if it is not a key at all."""
    try:
        key = serialization.load_pem_private_key(authority_key_pem, password=None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        return False
    return key.public_key() == _load_public(x509.load_pem_x509_certificate(authority_pem))


def is_due(certificate_pem: bytes, validity: dt.timedelta, now: dt.datetime) -> bool:
    """Tell whether a certificate must be renewed.

    That is so if it has less than half of `validity` left, or if it is valid for longer than new ones are.
    """
    remaining = _expiry(certificate_pem) - now
    return remaining < validity / 2 or remaining > validity + CLOCK_SKEW


@functools.lru_cache(maxsize=1)  # a node asks about its own certificate every second
def _expiry(certificate_pem: bytes) -> dt.datetime:
    return x509.load_pem_x509_certificate(certificate_pem).not_valid_after_utc


def check_issued(
    certificate_pem: bytes, private_key_pem: bytes, authority_pem: bytes, *, known_authority_pem: bytes
) -> None:
    """Check that a certificate is for this key and issued by the known authority.

    Args:
        authority_pem: the authority's certificate that came with it. That may be a renewed one, so it only needs the same
            key and name as `known_authority_pem`, which this node already trusts.

    Raises:
        ValueError: one of them is wrong.
    """
    certificate, authority = (x509.load_pem_x509_certificate(pem) for pem in (certificate_pem, authority_pem))
    known = x509.load_pem_x509_certificate(known_authority_pem)
    if certificate.public_key() != _load_key(private_key_pem).public_key():
        raise ValueError("the certificate is for another key")
    if authority.public_key() != known.public_key() or authority.subject != known.subject:
        raise ValueError("the certificate is issued by another authority")
    try:
        certificate.verify_directly_issued_by(authority)
    except (TypeError, InvalidSignature) as error:
        raise ValueError("the certificate is not signed by its authority") from error


def issued_to(certificate_pem: bytes, authority_pem: bytes, now: dt.datetime) -> tuple[str, int]:
    """Return the cluster id and Raft id in a member's certificate, after checking it as TLS does.

    Raises:
        ValueError: it is malformed, from another authority, expired or not valid yet, or contains no member.
    """
    path = _path(certificate_pem, authority_pem)
    certificate = path[0]
    if not all(each.not_valid_before_utc <= now <= each.not_valid_after_utc for each in path):
        raise ValueError("its certificate has expired or is not valid yet")
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound as error:
        raise ValueError("the certificate contains no member") from error
    return _member_in(names.get_values_for_type(x509.UniformResourceIdentifier))


def _path(certificate_pem: bytes, authority_pem: bytes) -> list[x509.Certificate]:
    """Return a member's certificate, the links that it needs, and the trusted authority; or raise ValueError."""
    # These two errors mean a certificate of an unknown version, and a signer without the extension that marks a CA. Both end
    # in the ValueError below. For each trusted authority, the search tries no link first, and then one more at a time.
    with contextlib.suppress(x509.InvalidVersion, x509.ExtensionNotFound):
        chain = x509.load_pem_x509_certificates(certificate_pem)[: 1 + LINKS_MAX]
        for authority in x509.load_pem_x509_certificates(authority_pem):
            for link_count in range(len(chain)):
                path = [*chain[: 1 + link_count], authority]
                if _is_valid_path(path):
                    return path
    raise ValueError(
        "its certificate is not signed by the cluster's authority; a member that has missed `operator rotate -all` "
        "must be unsealed, or else be removed and join again"
    )


def _is_valid_path(path: list[x509.Certificate]) -> bool:
    """Tell whether each certificate is signed by the next one, and every signer is a CA. The trusted end is checked first."""
    for certificate, issuer in reversed(list(itertools.pairwise(path))):
        if not _is_issued_by(certificate, issuer):
            return False
    issuers = reversed(path[1:])
    return all(issuer.extensions.get_extension_for_class(x509.BasicConstraints).value.ca for issuer in issuers)


def sign(private_key_pem: bytes, data: bytes) -> bytes:
    """Sign with a node's own key."""
    return _load_key(private_key_pem).sign(data, ec.ECDSA(hashes.SHA256()))


def check_signature(certificate_pem: bytes, signature: bytes, data: bytes) -> None:
    """Check that the owner of a certificate's key has signed this data.

    Raises:
        ValueError: the signature or the key is wrong.
    """
    key = x509.load_pem_x509_certificate(certificate_pem).public_key()
    if not isinstance(key, ec.EllipticCurvePublicKey):
        raise ValueError("its key has the wrong type")  # noqa: TRY004  # the argument's type is right
    try:
        key.verify(signature, data, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature as error:
        raise ValueError("its signature is wrong") from error


def _authority_certificate(
    key: ec.EllipticCurvePrivateKey, name: x509.Name, now: dt.datetime, signer: ec.EllipticCurvePrivateKey | None = None
) -> bytes:
    builder = (
        _builder(now, now + AUTHORITY_VALIDITY)
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(is_authority=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    if signer is not None:
        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
        builder = builder.add_extension(issuer, critical=False)
    return builder.sign(signer or key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def sign_request(
    request_pem: bytes,
    *,
    cluster_id: str,
    raft_id: int,
    node_id: str,
    authority_pem: bytes,
    authority_key_pem: bytes,
    now: dt.datetime,
    validity: dt.timedelta = MEMBER_VALIDITY,
) -> bytes:
    """Sign a member's request. Only its public key is used.

    Returns:
        the certificate, PEM.

    Raises:
        JoinRejected: the request is malformed, or its key has the wrong type.
    """
    try:
        request = x509.load_pem_x509_csr(request_pem)
        key = request.public_key()
        has_proof = request.is_signature_valid
    except (ValueError, UnsupportedAlgorithm, InvalidSignature) as error:
        raise JoinRejected("the certificate request is malformed") from error
    if not has_proof or not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise JoinRejected("the certificate request must be signed by its own P-256 key")
    authority = x509.load_pem_x509_certificate(authority_pem)
    certificate = (
        _builder(now, min(now + validity, authority.not_valid_after_utc))
        .subject_name(_name(node_id))
        .issuer_name(authority.subject)
        .public_key(key)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(is_authority=False), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False
        )
        .add_extension(
            x509.SubjectAlternativeName([x509.UniformResourceIdentifier(member_uri(cluster_id, raft_id))]),
            critical=False,
        )
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(_load_public(authority)),
            critical=False,
        )
        .sign(_load_key(authority_key_pem), hashes.SHA256())
    )
    return certificate.public_bytes(serialization.Encoding.PEM)


def member_uri(cluster_id: str, raft_id: int) -> str:
    """Return the URI that identifies a member in its certificate."""
    return f"{SCHEME}{cluster_id}/{raft_id}"


def peer_identity(tls: ssl.SSLObject) -> tuple[str, int]:
    """Return the cluster id and Raft id in the peer's verified certificate.

    Raises:
        ValueError: it contains none.
    """
    certificate = tls.getpeercert() or {}
    names: Any = certificate.get("subjectAltName", ())
    return _member_in([str(value) for kind, value in names if kind == "URI"])


def _member_in(uris: list[str]) -> tuple[str, int]:
    if len(uris) != 1 or not uris[0].startswith(SCHEME):
        raise ValueError("the certificate contains no member")
    cluster_id, separator, raft_id = uris[0].removeprefix(SCHEME).rpartition("/")
    if not separator or not raft_id.isdecimal():
        raise ValueError("the certificate contains no member")
    return cluster_id, int(raft_id)


def days_left(certificate_pem: bytes, now: dt.datetime) -> int:
    """Return the number of whole days until a certificate expires; negative after that."""
    return (x509.load_pem_x509_certificate(certificate_pem).not_valid_after_utc - now).days


def server_context(*, certificate_pem: bytes, private_key_pem: bytes, authority_pem: bytes) -> ssl.SSLContext:
    """Return the TLS context of the accepting side."""
    return _context(ssl.PROTOCOL_TLS_SERVER, certificate_pem, private_key_pem, authority_pem)


def client_context(*, certificate_pem: bytes, private_key_pem: bytes, authority_pem: bytes) -> ssl.SSLContext:
    """Return the TLS context of the dialing side. Peers are identified by their URI, not by a host name."""
    return _context(ssl.PROTOCOL_TLS_CLIENT, certificate_pem, private_key_pem, authority_pem)


def _context(side: int, certificate_pem: bytes, private_key_pem: bytes, authority_pem: bytes) -> ssl.SSLContext:
    context = ssl.SSLContext(side)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata=authority_pem.decode())
    with as_file((private_key_pem + certificate_pem).decode()) as name:  # `ssl` loads a key only from a file.
        context.load_cert_chain(name)
    return context


def knows_issuer(context: ssl.SSLContext, certificate_der: bytes) -> bool:
    """Tell whether an authority of a context has signed a peer's certificate directly, without a link."""
    try:
        certificate = x509.load_der_x509_certificate(certificate_der)
    except ValueError, x509.InvalidVersion:  # OpenSSL accepts more than this parser.
        return False
    return any(_is_issued_by(certificate, each) for each in _authorities(context))


def drops_authority(before: ssl.SSLContext, after: ssl.SSLContext) -> bool:
    """Tell whether the first context trusts a key that the second does not."""
    kept = [each.public_key() for each in _authorities(after)]
    return any(each.public_key() not in kept for each in _authorities(before))


def _authorities(context: ssl.SSLContext) -> list[x509.Certificate]:
    return [x509.load_der_x509_certificate(each) for each in context.get_ca_certs(binary_form=True)]


def _builder(now: dt.datetime, until: dt.datetime) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SKEW)
        .not_valid_after(until)
    )


def _key_usage(*, is_authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        encipher_only=False,
        decipher_only=False,
    )


def _name(text: str) -> x509.Name:
    """Return `text` as a common name, cut to the limit of 64 bytes in UTF-8."""
    cut = text.encode()[:COMMON_NAME_BYTES_MAX].decode(errors="ignore")
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, cut)])


def _private_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _load_key(pem: bytes) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(pem, password=None)
    assert isinstance(key, ec.EllipticCurvePrivateKey), "this module creates no other keys"
    return key


def _load_public(certificate: x509.Certificate) -> ec.EllipticCurvePublicKey:
    key = certificate.public_key()
    assert isinstance(key, ec.EllipticCurvePublicKey), "this module creates no other keys"
    return key
