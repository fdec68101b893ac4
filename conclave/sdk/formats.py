"""The parts of `conclave.formats` for engines: durations, times, Base64, PEM, patterns, templates and pasted text."""

from conclave.formats import base64_text, pem
from conclave.formats.base64_text import DATA_KIND, Data
from conclave.formats.duration_fields import SECONDS_KIND, Seconds, SignedSeconds
from conclave.formats.durations import NANOSECONDS, format_duration, parse_duration_ns, parse_seconds
from conclave.formats.globs import matches_glob
from conclave.formats.gotemplate import Record, Template, TemplateError
from conclave.formats.redaction import shown_address
from conclave.formats.text import TextError, clean_value, decode_text, one_word, read_file, variable
from conclave.formats.timestamps import rfc3339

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
    "base64_text",
    "clean_value",
    "decode_text",
    "format_duration",
    "matches_glob",
    "one_word",
    "parse_duration_ns",
    "parse_seconds",
    "pem",
    "read_file",
    "rfc3339",
    "shown_address",
    "variable",
]
