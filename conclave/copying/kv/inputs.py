"""Reads the input of `kv import` completely, before anything is written: an export, a `.env` file or Kubernetes manifests.

`read_secrets` parses the input, and a `Spool` keeps its secrets until all of them are validated. The first secrets wait in
memory, and the others in a temporary file without a name, encrypted with a key that is only in memory. So a pipe,
which can be read only once, is validated like a file, and memory is bounded.
"""

import hashlib
import re
from collections.abc import Iterator
from functools import cached_property
from itertools import chain, islice
from typing import IO, Final

lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from conclave.copying.kv import export_file
from conclave.copying.kv.env_file import EnvFile, warnings_about
from conclave.copying.kv.json_stream import JsonStream
from conclave.copying.kv.manifests import CHECK_VALUE, Manifests
from conclave.copying.kv.model import Secret
from conclave.formats import typed_json
from conclave.formats.text import TextError, decode_pieces
from conclave.importing.report import Report

TEXT_CHARACTERS_MAX: Final = 32 << 20
"""Of manifests, which are in memory at once; an export has no limit."""
PIECE_BYTES: Final = 1 << 18
MEMORY_BYTES_MAX: Final = 32 << 20
"""An import of up to this size needs no cipher. So it also works with `conclave.pyz`, which lacks `cryptography`."""
_LENGTH_BYTES: Final = 4
_NONCE_BYTES: Final = 12
_EXPORT_START: Final = re.compile(rf'\s*\{{\s*"(?:{"|".join(export_file.KEYS)})"')
_FIRST_STATEMENT: Final = re.compile(r"[^\s#]|#[^\r\n]*")
_MANIFEST_START: Final = re.compile(r"""[{\[]|---|%YAML|- |["']?\w+["']?[ \t]*:\s""")
_KIND_KEY: Final = re.compile(r"""\bkind["']?\s*:""")
_ASSIGNMENT: Final = re.compile(r"\w'?\s*=")
_ENCRYPTED_START: Final = re.compile(r"\$ANSIBLE_VAULT;|-----BEGIN (?:AGE ENCRYPTED FILE|PGP MESSAGE)-----")
_UNKNOWN_TYPE: Final = (
    "it is not a file of `conclave kv export`, a .env file with lines of KEY=value, or Kubernetes manifests. "
    "`conclave kv put PATH @FILE` stores a JSON object as one secret; `vault kv get -format=json -field=data` prints one"
)


def read_secrets(
    file: IO[bytes], source: str, kind: str, report: Report, *, by_namespace: bool
) -> Iterator[tuple[int, Secret]]:
    """Yield the secrets of a file with their lines; without a `kind`, its content decides.

    Raises:
        TextError: the file is invalid.
    """
    rest = decode_pieces(iter(lambda: file.read(PIECE_BYTES), b""), source)
    head = list(islice(rest, 2))  # If there is no second piece, `head` is known to be the whole file.
    pieces = chain(head, rest)
    kind = kind or _kind_of("".join(head), source, may_go_on=len(head) > 1)
    if by_namespace and kind != "kubernetes":
        raise TextError(source, "-by-namespace needs Kubernetes manifests")
    if kind == "export":
        yield from export_file.decode(JsonStream(pieces, source), report)
        return
    text = _whole(pieces, source)
    manifests = Manifests(source, report, by_namespace=by_namespace)
    # A .env file is a single secret, which starts in line 1 and has no path of its own.
    found = manifests.read(text) if kind == "kubernetes" else [(1, "", _variables(text, source, report))]
    for line, path, values in found:
        for key, value in values.items():
            for warning in warnings_about(key, value):
                report.note(path or source, warning, CHECK_VALUE)
        yield line, Secret(path, typed_json.encode(values))


def _variables(text: str, source: str, report: Report) -> dict[str, str]:
    file = EnvFile(text, source)
    if not file.values:
        raise TextError(source, "it is empty")
    for key in file.values:
        for sentence in file.sentences(key):
            report.note(source, sentence, f"{CHECK_VALUE} Text in single quotes is literal.")
    return file.values


def _kind_of(head: str, source: str, *, may_go_on: bool) -> str:
    """Guess "export", "kubernetes" or "env" from the start of a file, after its comments.

    `may_go_on`: the file may be longer than `head`, so the key that confirms the guess may still follow.
    """
    start = next((found.start() for found in _FIRST_STATEMENT.finditer(head) if not found[0].startswith("#")), None)
    if start is None:  # There are only comments and blank lines.
        return "env"
    if _ENCRYPTED_START.match(head, start):
        raise TextError(source, "it is encrypted; decrypt it first")
    if _EXPORT_START.match(head) and (may_go_on or export_file.FORMAT in head):
        return "export"
    if _MANIFEST_START.match(head, start):
        if may_go_on or _KIND_KEY.search(head):
            return "kubernetes"
    elif _ASSIGNMENT.search(head, start) and head[start] != "<":  # The attributes of XML look like assignments.
        return "env"
    raise TextError(source, _UNKNOWN_TYPE)


def _whole(pieces: Iterator[str], source: str) -> str:
    parts = []
    length = 0
    for piece in pieces:
        parts.append(piece)
        length += len(piece)
        if length > TEXT_CHARACTERS_MAX:
            raise TextError(source, f"larger than {TEXT_CHARACTERS_MAX >> 20} MiB")
    return "".join(parts)


class Spool:
    """Keeps the secrets of an import in their order, until the whole input is validated.

    The first `MEMORY_BYTES_MAX` stay in memory. Each later secret goes to `file`, as a length and a ciphertext whose nonce is
    the secret's position.
    """

    def __init__(self, file: IO[bytes], source: str) -> None:
        self._file = file
        self._source = source
        self._first: list[bytes] = []
        self._size_bytes = 0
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
        record = typed_json.encode(secret)
        self._size_bytes += len(record)
        if self._size_bytes <= MEMORY_BYTES_MAX:
            self._first.append(record)
        else:
            sealed = self._cipher.encrypt(len(self).to_bytes(_NONCE_BYTES), record, None)
            self._file.write(len(sealed).to_bytes(_LENGTH_BYTES) + sealed)
        self._lines[digest] = line

    def __iter__(self) -> Iterator[Secret]:
        for record in self._first:
            yield typed_json.decode(record, Secret)
        self._file.seek(0)
        for number in range(len(self._first), len(self)):
            sealed = self._file.read(int.from_bytes(self._file.read(_LENGTH_BYTES)))
            yield typed_json.decode(self._cipher.decrypt(number.to_bytes(_NONCE_BYTES), sealed, None), Secret)

    @cached_property
    def _cipher(self) -> AESGCM:
        return AESGCM(AESGCM.generate_key(256))
