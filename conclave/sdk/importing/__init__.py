"""The translation of an engine's records from a snapshot of Vault or OpenBao. Start with `importer.py`.

An engine's `importer` names its class, which is in a module `importing` beside the engine.
`engines/totp/importing.py` is a short example.
"""

from conclave.formats.protobuf import DecodeError, Timestamp, message, nanoseconds_of, unknown_fields
from conclave.sdk.importing.importer import (
    ImportContext,
    ImportedLease,
    ImportedLogin,
    Importer,
    SourceLease,
    SourceLogin,
    Unsupported,
)
from conclave.sdk.importing.record import Record, seconds_of, time_ns_of
from conclave.sdk.importing.source import Source
from conclave.sdk.importing.token_settings import token_parameters, token_type

__all__ = [
    "DecodeError",
    "ImportContext",
    "ImportedLease",
    "ImportedLogin",
    "Importer",
    "Record",
    "Source",
    "SourceLease",
    "SourceLogin",
    "Timestamp",
    "Unsupported",
    "message",
    "nanoseconds_of",
    "seconds_of",
    "time_ns_of",
    "token_parameters",
    "token_type",
    "unknown_fields",
]
