"""Re-exports the tools for X.509, because engines may import only `sdk` and `providers`.

`Certificate` and `Request`, a certificate signing request, also read input that is not strict DER. `encode` builds a DER
value from its content and a tag: `SEQUENCE`, `SET`, `OCTETS`, or `FIRST` for the constructed field [0]. `with_fields` and
`with_members` replace parts of a certificate and of a sequence.
"""

from conclave.crypto.critical_extensions import unknown_critical
from conclave.formats.x509.reader import (
    LIBRARY_ERRORS,
    ML_DSA_OIDS,
    Certificate,
    MlDsaPublicKey,
    Request,
    parameter_set,
    read_certificates,
)
from conclave.formats.x509.repair import FIRST, OCTETS, SEQUENCE, SET, encode, with_fields, with_members

__all__ = [
    "FIRST",
    "LIBRARY_ERRORS",
    "ML_DSA_OIDS",
    "OCTETS",
    "SEQUENCE",
    "SET",
    "Certificate",
    "MlDsaPublicKey",
    "Request",
    "encode",
    "parameter_set",
    "read_certificates",
    "unknown_critical",
    "with_fields",
    "with_members",
]
