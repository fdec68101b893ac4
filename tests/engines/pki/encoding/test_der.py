"""Our encoder writes the same bytes as the builders of `cryptography`."""

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import ocsp

from conclave.engines.pki.encoding import der
from conclave.engines.pki.encoding.algorithms import SCHEMES, key_kind
from conclave.engines.pki.encoding.extensions import extension, key_usage
from conclave.engines.pki.encoding.formats import moment
from conclave.sdk.x509 import Certificate
from tests.engines.pki.world import KEY

NAME = x509.Name.from_rfc4514_string("CN=Zoë,O=a")


@pytest.mark.parametrize("name", ["SHA384WithRSA", "SHA512WithRSAPSS", "ECDSAWithSHA256", "Ed25519", "MLDSA44"])
def test_signing_requests(name: str) -> None:
    scheme = SCHEMES[name]
    key = key_kind(scheme.key_type, 0).generate()
    for listed in ([], key_usage(["CertSign"])):
        theirs = x509.CertificateSigningRequestBuilder(NAME, listed).sign(key, scheme.hash, rsa_padding=scheme.pss)

        content = der.request_content(NAME, key.public_key(), listed)

        assert der.signed(content, scheme, theirs.signature) == theirs.public_bytes(Encoding.DER)


@pytest.mark.parametrize("digest", ["SHA1", "SHA224", "SHA256", "SHA384", "SHA512"])
@pytest.mark.parametrize("status", ocsp.OCSPCertStatus)
def test_ocsp_responses(digest: str, status: ocsp.OCSPCertStatus) -> None:
    root = x509.CertificateBuilder(NAME, NAME, KEY.public_key(), 128, moment(0), moment(1)).sign(KEY, hashes.SHA256())
    asked, nonce = (root, root, getattr(hashes, digest)()), x509.OCSPNonce(b"once")
    revoked_at = 5 if status.name == "REVOKED" else None
    theirs = (
        ocsp.OCSPResponseBuilder()
        .add_response(*asked, status, moment(10), moment(70), moment(revoked_at) if revoked_at else None, None)
        .responder_id(ocsp.OCSPResponderEncoding.NAME, root)
        .add_extension(nonce, critical=False)
        .sign(KEY, hashes.SHA256())
    )
    request = ocsp.OCSPRequestBuilder().add_certificate(*asked).build()

    answer = der.ocsp_status(request, revoked_at, has_issuer=status.name != "UNKNOWN")
    content = der.ocsp_content(Certificate(root.public_bytes(Encoding.DER)), answer, 10, 60, [extension(nonce)])

    produced_at = f"{theirs.produced_at_utc:%Y%m%d%H%M%S}".encode()  # The library reads the system's clock.
    expected = theirs.public_bytes(Encoding.DER).replace(produced_at, b"19700101000010")
    assert der.ocsp_response(content, SCHEMES["ECDSAWithSHA256"], theirs.signature) == expected
