r"""Reads certificates and keys as people save them: PEM files, and PEM text in variables and fields.

Only the text between the markers counts (RFC 7468, section 2); comments in any encoding and other objects around it are
ignored. The text may be wrapped anywhere, indented, on one line or with a literal `\n`, as copying produces it; it is
returned in OpenSSL's form. DER, encrypted keys and missing parts raise a `TextError` with instructions. OpenSSL validates the
certificates themselves. Pure, except for `as_file`.
"""

import binascii
import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from typing import Final
lazy import ctypes
lazy import tempfile

from conclave.formats.text import TextError, decode_text

_MARKER: Final = re.compile(r"-----(?P<edge>BEGIN|END) (?P<label>[A-Z0-9 ]{1,64})-----")
_LINE_CHARACTERS: Final = 64
_DER_SEQUENCE: Final = re.compile(rb"\x30[\x80-\x84]")
"""The first bytes of DER and PKCS#12 files: a sequence whose length takes more than a byte."""
_MFD_CLOEXEC: Final = 1  # memfd_create(2)
_CONVERT_ADVICE: Final = "; convert it with `openssl {command}`"


def certificates(content: bytes, source: str) -> str:
    """Return the certificates of PEM text in order.

    Args:
        content: a file's bytes, or the encoded text of a variable.
        source: the setting and the file, for messages.

    Raises:
        TextError: there is none.
    """
    found = [_written(label, body, source) for label, body in _blocks(content, source) if label.endswith("CERTIFICATE")]
    if not found:
        raise TextError(source, _missing(content, "certificate", "x509 -inform der -in FILE"))
    return "".join(found)


def authorities(text: str) -> str:
    """Return the CA certificates of a request's field in the form that `ssl` takes; an empty field stays empty.

    Raises:
        TextError: there is none.
    """
    return certificates(text.encode(errors="replace"), "the CA certificates") if text else ""


def public_key(content: bytes, source: str) -> str:
    """Return the first public key of PEM text; arguments and errors as for `certificates`."""
    return _first(content, source, "PUBLIC KEY", "pkey -pubin -inform der -in FILE")


def signing_request(content: bytes, source: str) -> str:
    """Return the first certificate signing request of PEM text; arguments and errors as for `certificates`."""
    return _first(content, source, "CERTIFICATE REQUEST", "req -inform der -in FILE")


def private_key(content: bytes, source: str) -> str:
    """Return the first private key of PEM text.

    Args:
        content: as for `certificates`.
        source: as for `certificates`.

    Raises:
        TextError: there is none, or it is encrypted.
    """
    for label, body in _blocks(content, source):
        if label.endswith("PRIVATE KEY"):
            return _written(label, body, source)
    raise TextError(source, _missing(content, "private key", "pkey -inform der -in FILE"))


def revocation_list(content: bytes, source: str) -> str:
    """Return the certificate revocation list of PEM text; arguments as for `certificates`.

    Raises:
        TextError: there is none, or more than one.
    """
    found = [_written(label, body, source) for label, body in _blocks(content, source) if label == "X509 CRL"]
    if not found:
        raise TextError(source, _missing(content, "revocation list", "crl -inform der -in FILE"))
    if len(found) > 1:
        raise TextError(source, f"contains {len(found)} revocation lists; expected one")
    return found[0]


def objects(content: bytes, source: str) -> list[tuple[str, str]]:
    """Return the label and the text of every object in PEM text, in order; arguments as for `certificates`.

    Raises:
        TextError: an object is corrupt, truncated or encrypted.
    """
    found = [(label, _written(label, body, source)) for label, body in _blocks(content, source)]
    if content.count(b"-----BEGIN ") > len(found):
        raise TextError(source, "truncated: a BEGIN line has no matching END line")
    return found


@contextmanager
def as_file(text: str) -> Iterator[str]:
    """Provide a string as a file in memory, because OpenSSL only reads keys from files, and no disk should contain them.

    macOS has no such files, and gets a private temporary one.
    """
    if sys.platform == "darwin":
        with tempfile.NamedTemporaryFile(buffering=0) as named:
            named.write(text.encode("ascii"))
            yield named.name
        return
    descriptor = memory_file("pem")
    try:
        with os.fdopen(os.dup(descriptor), "w", encoding="ascii") as file:
            file.write(text)
        yield f"/proc/self/fd/{descriptor}"
    finally:
        os.close(descriptor)


def memory_file(name: str) -> int:
    """Return the descriptor of a new file in memory, which child processes do not inherit."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    # Portable builds of Python, such as conda-forge's, lack the function although the C library has it.
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def enclosed(label: str, base64: str) -> str:
    """Return base64 as a PEM block, without the last newline."""
    lines = "\n".join([base64[at : at + _LINE_CHARACTERS] for at in range(0, len(base64), _LINE_CHARACTERS)])
    return f"-----BEGIN {label}-----\n{lines}\n-----END {label}-----"


def der_of(block: str) -> bytes:
    """Return the bytes of one object in the form that this module returns."""
    return binascii.a2b_base64("".join(block.splitlines()[1:-1]))


def _first(content: bytes, source: str, kind: str, command: str) -> str:
    # Returns the first object whose label ends with `kind`. `command` is as for `_missing`.
    for label, body in _blocks(content, source):
        if label.endswith(kind):
            return _written(label, body, source)
    raise TextError(source, _missing(content, kind.lower(), command))


def _blocks(content: bytes, source: str) -> Iterator[tuple[str, str]]:
    """Yield the label and body of each object."""
    if _DER_SEQUENCE.match(content):
        return  # A binary file has no PEM objects. `_missing` tells the user how to convert it.
    text = decode_text(content, source)
    for begin, end in pairwise(_MARKER.finditer(text)):
        if begin["edge"] == "BEGIN" and end["edge"] == "END" and begin["label"] == end["label"]:
            yield begin["label"], text[begin.end() : end.start()]


def _written(label: str, body: str, source: str) -> str:
    """Return an object in OpenSSL's form."""
    # PKCS #8 marks an encrypted key in the label. OpenSSL's older form has the header "Proc-Type: 4,ENCRYPTED" in the body.
    if label.endswith("PRIVATE KEY") and (label.startswith("ENCRYPTED") or "ENCRYPTED" in body):
        raise TextError(
            source, "this private key is encrypted; decrypt it with `openssl pkey -in FILE -out NEW`, mode 0600"
        )
    base64 = "".join(body.replace("\\r", " ").replace("\\n", " ").split())
    try:
        binascii.a2b_base64(base64, strict_mode=True)
    except binascii.Error, ValueError:
        raise TextError(source, f"the text of the {label.lower()} is corrupt: it is not base64") from None
    return enclosed(label, base64) + "\n"


def _missing(content: bytes, wanted: str, command: str) -> str:
    # Returns why the content lacks the wanted object. `command` has the arguments of `openssl` that convert it from DER.
    if not content.strip():
        return f"empty; expected a {wanted} in PEM form"
    if _DER_SEQUENCE.match(content):
        advice = _CONVERT_ADVICE.format(command=command)
        return f"this is DER or PKCS#12 (binary); expected a {wanted} in PEM form{advice}"
    if b"-----BEGIN" in content and b"-----END" not in content:
        return f"truncated: the end of a {wanted} is missing"
    return f"contains no {wanted} in PEM form"
