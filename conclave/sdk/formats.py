"""The parts of `conclave.formats` for engines: times, Base64, PEM, HCL, TLS, addresses, patterns, templates and text."""

import pkgutil
from typing import TYPE_CHECKING, Annotated, Final

from msgspec import Meta

from conclave.formats import base64_text, hcl, pem
from conclave.formats.annotations import unaliased
from conclave.formats.duration_fields import SECONDS_KIND, Seconds, SignedSeconds
from conclave.formats.durations import NANOSECONDS, format_duration, parse_duration_ns, parse_seconds
from conclave.formats.globs import matches_glob
from conclave.formats.redaction import shown_address
from conclave.formats.text import TextError, clean_value, decode_text, one_word, read_file, variable
from conclave.formats.timestamps import parse_deadline, rfc3339

DATA_KIND: Final = "data"
type Data = Annotated[str, Meta(extra={"kind": DATA_KIND})]
"""A field for data of any length, in base64."""

_ON_DEMAND: Final = {
    "client_tls": "conclave.formats.client_tls",
    "libpq": "conclave.formats.network.libpq",
    "Tls": "conclave.formats.client_tls:Tls",
    **{name: f"conclave.formats.gotemplate:{name}" for name in ("Record", "Template", "TemplateError")},
}
"""Few engines need these, so each is imported with the first one that does."""

if TYPE_CHECKING:
    from conclave.formats import client_tls
    from conclave.formats.client_tls import Tls
    from conclave.formats.gotemplate import Record, Template, TemplateError
    from conclave.formats.network import libpq
else:

    def __getattr__(name: str) -> object:
        if name not in _ON_DEMAND:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return pkgutil.resolve_name(_ON_DEMAND[name])


__all__ = [
    "DATA_KIND",
    "NANOSECONDS",
    "SECONDS_KIND",
    "Data",
    "Record",
    "Seconds",
    "SignedSeconds",
    "Template",
    "TemplateError",
    "TextError",
    "Tls",
    "base64_text",
    "clean_value",
    "client_tls",
    "decode_text",
    "format_duration",
    "hcl",
    "libpq",
    "matches_glob",
    "one_word",
    "parse_deadline",
    "parse_duration_ns",
    "parse_seconds",
    "pem",
    "read_file",
    "rfc3339",
    "shown_address",
    "unaliased",
    "variable",
]
