"""Certificates and signing requests for engines, also those that are not strict DER."""

from conclave.crypto.critical_extensions import unknown_critical
from conclave.formats.x509.reader import LIBRARY_ERRORS, Certificate, Request, read_certificates
from conclave.formats.x509.repair import FIRST, OCTETS, SEQUENCE, SET, encode, with_fields

__all__ = [
    "FIRST",
    "LIBRARY_ERRORS",
    "OCTETS",
    "SEQUENCE",
    "SET",
    "Certificate",
    "Request",
    "encode",
    "read_certificates",
    "unknown_critical",
    "with_fields",
]
