"""Reads the input of `kv import` completely, before anything is written: an export, a `.env` file or Kubernetes manifests.

The secrets then wait in a temporary file without a name, encrypted with a key that is only in memory. So a pipe is validated
like a file, and memory does not grow with the data.
"""

import hashlib
import re
from collections.abc import Iterator
from itertools import chain
from typing import IO, Final

import msgspec
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Raw

from conclave.core.importing.report import Report
from conclave.formats.dotenv import parse_dotenv
from conclave.formats.text import TextError, decode_pieces
from conclave.migration.kv import export_file
from conclave.migration.kv.json_stream import JsonStream
from conclave.migration.kv.manifests import Manifests
from conclave.migration.kv.model import Secret

TEXT_CHARACTERS_MAX: Final = 32 << 20
"""Of manifests, which are in memory at once; an export has no limit."""
PIECE_BYTES: Final = 1 << 18
_LENGTH_BYTES: Final = 4
_NONCE_BYTES: Final = 12
_EXPORT_START: Final = re.compile(rf'\s*\{{\s*"(?:{"|".join(export_file.KEYS)})"')
_FIRST_STATEMENT: Final = re.compile(r"[^\s#]|#[^\r\n]*")
_MANIFEST_START: Final = re.compile(r"""[{\[]|---|%YAML|- |["']?\w+["']?[ \t]*:\s""")


def read_secrets(
    file: IO[bytes], source: str, kind: str, report: Report, *, by_namespace: bool
) -> Iterator[tuple[int, Secret]]:
    """Yield the secrets of a file with their lines; without a `kind`, its content decides.

    Raises:
        TextError: the file is invalid.
    """
    rest = decode_pieces(iter(lambda: file.read(PIECE_BYTES), b""), source)
    head = next(rest, "")
    pieces = chain([head], rest)
    kind = kind or _kind_of(head)
    if by_namespace and kind != "kubernetes":
        raise TextError(source, "-by-namespace needs Kubernetes manifests")
    if kind == "export":
        yield from export_file.decode(JsonStream(pieces, source), report)
    elif kind == "kubernetes":
        yield from Manifests(source, report, by_namespace=by_namespace).read(_whole(pieces, source))
    elif variables := parse_dotenv(_whole(pieces, source), source):
        yield 1, Secret("", Raw(msgspec.json.encode(variables)))
    else:
        raise TextError(source, "it is empty")


def _kind_of(head: str) -> str:
    if _EXPORT_START.match(head):
        return "export"
    start = next((found.start() for found in _FIRST_STATEMENT.finditer(head) if not found[0].startswith("#")), 0)
    return "kubernetes" if _MANIFEST_START.match(head, start) else "env"


def _whole(pieces: Iterator[str], source: str) -> str:
    parts, length = [], 0
    for piece in pieces:
        parts.append(piece)
        length += len(piece)
        if length > TEXT_CHARACTERS_MAX:
            raise TextError(source, f"larger than {TEXT_CHARACTERS_MAX >> 20} MiB")
    return "".join(parts)


class Spool:
    """Secrets with different paths, in a temporary file."""

    def __init__(self, file: IO[bytes], source: str) -> None:
        self._file = file
        self._source = source
        self._cipher = AESGCM(AESGCM.generate_key(256))
        self._lines: dict[bytes, int] = {}  # by the hash of a path

    def __len__(self) -> int:
        return len(self._lines)

    def add(self, line: int, secret: Secret) -> None:
        """Store a secret.

        Raises:
            TextError: another one has its path.
        """
        digest = hashlib.blake2b(secret.path.encode(), digest_size=16).digest()
        if digest in self._lines:
            raise TextError(
                self._source,
                f"the secrets in lines {self._lines[digest]} and {line} have the same path; "
                "remove one, or use -by-namespace for Secrets of several namespaces",
            )
        sealed = self._cipher.encrypt(len(self).to_bytes(_NONCE_BYTES), msgspec.json.encode(secret), None)
        self._file.write(len(sealed).to_bytes(_LENGTH_BYTES) + sealed)
        self._lines[digest] = line

    def __iter__(self) -> Iterator[Secret]:
        self._file.seek(0)
        for number in range(len(self)):
            sealed = self._file.read(int.from_bytes(self._file.read(_LENGTH_BYTES)))
            yield msgspec.json.decode(self._cipher.decrypt(number.to_bytes(_NONCE_BYTES), sealed, None), type=Secret)
