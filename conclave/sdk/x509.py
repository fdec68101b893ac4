"""Certificates and signing requests (`Request`) for engines, also those that are not strict DER.

`encode` builds DER from a tag: `SEQUENCE`, `SET`, `OCTETS`, or `FIRST` for the constructed field [0].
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
