"""A snapshot as a file: what `operator raft snapshot save` writes and `restore` reads.

A gzip'd tar with, in this order:

* `meta.json`           what an operator may want to know; the names are those of Vault's file
* `state.bin`           the stream of `stream.py`, each chunk behind its length (4 bytes, big endian)
* `SHA256SUMS`          the hashes of these two members, as sha256sum(1) writes and checks them
* `SHA256SUMS.sealed`   the same bytes, encrypted by the barrier: a node that can decrypt it has the snapshot's keys

Rules it enforces:

* Writing and reading hold only one chunk in memory. A tar header precedes its member and contains its length. So the writer
  reads the same moment of the state twice: to measure it, and to write it. A temporary copy would need as much disk space as
  the state.
* `verify_file` reads everything to its last byte. A restore does that before it changes anything, then reads again.
* A file with a changed or missing byte is rejected (`stored_gzip.py`).
* Only these members are accepted, in this order, with bounded lengths. So a foreign archive cannot fill the memory, and no
  name in it becomes a path.

Encrypted records don't compress, so they are stored as they are.

Source: POSIX.1-1988 ustar, by way of `tarfile`'s headers.
"""

import hashlib
import json
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import IO, Final
lazy import tarfile
lazy import tempfile
lazy from tarfile import TarInfo

import msgspec
from msgspec import Struct

from conclave.storage.errors import Corrupt, SnapshotMismatch, WrongKey
from conclave.storage.snapshot.stored_gzip import Packer, Readable, Unpacker
from conclave.storage.snapshot.stream import CHUNK_BYTES_MAX, Manifest, Pairs, Progress, RecordCheck, Stream, advance
from conclave.storage.state.ranges import RecordSource

META = "meta.json"
STATE = "state.bin"
SUMS = "SHA256SUMS"
ENCRYPTED_SUMS = "SHA256SUMS.sealed"
META_BYTES_MAX: Final = 1024 * 1024
"""Enough for several hundred servers."""
SUMS_BYTES_MAX: Final = 4096
TRAILER_BYTES_MAX: Final = 64 * 1024
"""Zeros at the end of a tar: two blocks here, up to a record of 10 KiB by other writers."""
BLOCK_BYTES: Final = 512
REGULAR_FILE: Final = b"0"
"""The type flag in a member's header."""
LENGTH_BYTES: Final = 4
META_VERSION: Final = 1
"""The `Version` in `meta.json` of a state that every release can read; later states have their cluster version there."""
SEAL_LOCATION: Final = hashlib.blake2b(b"snapshot sums", digest_size=32, person=b"conclave.sums").digest()
"""The associated data of the encrypted checksums, like the storage key of a record."""

EncryptSums = Callable[[bytes], bytes]
"""Returns the content of `SHA256SUMS.sealed` for that of `SHA256SUMS`."""

DecryptSums = Callable[[bytes], bytes | None]
"""Decrypts the sums, or raises `WrongKey`; None if the node does not have the keys."""


class Server(Struct, frozen=True, rename={"node_id": "ID", "address": "Address", "suffrage": "Suffrage"}):
    """A member at the time of the snapshot; for the reader of `meta.json` only.

    Attributes:
        suffrage: 0 votes, 1 does not.
    """

    node_id: str
    address: str
    suffrage: int = 0


class Configuration(Struct, frozen=True, rename="pascal"):
    """The members at the time of the snapshot."""

    servers: Sequence[Server] = ()


class Meta(
    Struct,
    frozen=True,
    rename={
        "version": "Version",
        "snapshot_id": "ID",
        "index": "Index",
        "term": "Term",
        "peers": "Peers",
        "configuration": "Configuration",
        "configuration_index": "ConfigurationIndex",
        "size": "Size",
    },
):
    """`meta.json`.

    Attributes:
        snapshot_id: 32 hexadecimal digits.
        peers: always empty; older readers expect the name.
        configuration_index: the configuration was in force at this index; that of the snapshot.
        size: of `state.bin`, in bytes.
    """

    version: int
    snapshot_id: str
    index: int
    term: int
    configuration: Configuration
    configuration_index: int
    size: int
    peers: str = ""


# -- out --


def write_file(
    reader: RecordSource,
    snapshot_id: bytes,
    *,
    servers: Sequence[Server] = (),
    encrypt_sums: EncryptSums | None = None,
    version: int = META_VERSION,
    check: RecordCheck = lambda _: None,
) -> Iterator[bytes]:
    """Iterate over the bytes of a snapshot file, in pieces of about a chunk. Blocks on the disk: not for the event loop.

    The first pass, which measures the state, yields an empty piece per chunk, so that no single step takes long.

    Args:
        reader: one moment of the state; stays open.
        snapshot_id: 16 random bytes.
        servers: the members, for `meta.json`.
        encrypt_sums: encrypts the sums; None leaves `SHA256SUMS.sealed` out.
        version: for `meta.json`; a program rejects a version that it does not know.
        check: lets the caller reject damaged records; see `Stream`.
    """
    packer = Packer()
    for piece in _tar(Stream(reader, snapshot_id, check), servers, encrypt_sums, version):
        yield packer.pack(piece) if piece else b""
    yield packer.end()


def _tar(stream: Stream, servers: Sequence[Server], encrypt_sums: EncryptSums | None, version: int) -> Iterator[bytes]:
    size = 0
    for chunk in stream.chunks():
        size += LENGTH_BYTES + len(chunk)
        yield b""
    meta = _encode_meta(_meta(stream.manifest, servers, size, version))
    yield _member(META, meta)

    yield _header(STATE, size)
    digest = hashlib.sha256()
    for chunk in stream.chunks():
        piece = len(chunk).to_bytes(LENGTH_BYTES, "big") + chunk
        digest.update(piece)
        yield piece
    yield _padding(size)

    sums = _sums(meta, digest.hexdigest())
    yield _member(SUMS, sums)
    if encrypt_sums is not None:
        yield _member(ENCRYPTED_SUMS, encrypt_sums(sums))
    yield bytes(2 * BLOCK_BYTES)


def _meta(manifest: Manifest, servers: Sequence[Server], size: int, version: int) -> Meta:
    index = manifest.applied.index
    return Meta(
        version=version,
        snapshot_id=manifest.snapshot_id.hex(),
        index=index,
        term=manifest.applied.term,
        configuration=Configuration(servers),
        configuration_index=index,
        size=size,
    )


def _encode_meta(meta: Meta) -> bytes:
    return json.dumps(msgspec.to_builtins(meta), separators=(",", ":")).encode() + b"\n"


def _sums(meta: bytes, state_digest: str) -> bytes:
    return f"{hashlib.sha256(meta).hexdigest()}  {META}\n{state_digest}  {STATE}\n".encode()


def _member(name: str, content: bytes) -> bytes:
    return _header(name, len(content)) + content + _padding(len(content))


def _header(name: str, size: int) -> bytes:
    info = tarfile.TarInfo(name)
    info.size = size
    info.mode = 0o600
    return info.tobuf(tarfile.GNU_FORMAT)  # This is like ustar, but also allows a size of 8 GiB and more.


def _padding(size: int) -> bytes:
    # Tar fills the last block of each member with zeros. `-size % BLOCK_BYTES` is the distance to that block's end.
    return bytes(-size % BLOCK_BYTES)


# -- in --


def new_spool(directory: Path) -> IO[bytes]:
    """Return an unnamed temporary file with mode 0600, for an upload that is read twice."""
    return tempfile.TemporaryFile(dir=directory)


def verify_file(source: IO[bytes], *, decrypt_sums: DecryptSums | None = None) -> tuple[Meta, Manifest]:
    """Read and check a whole snapshot file. Blocks on the disk.

    Args:
        source: positioned at the start of the file.
        decrypt_sums: decrypts `SHA256SUMS.sealed`; None skips that check.

    Raises:
        Corrupt: the file is corrupt, or not a snapshot.
        SnapshotMismatch: its parts contradict each other.
        WrongKey: it was not encrypted by the keys of this cluster.
    """
    checking = Checking(source, decrypt_sums)
    for _ in checking.records():
        pass
    return checking.result()


class Checking:
    """One pass over a snapshot file, chunk by chunk. The result is available after the end of `records`.

    Args:
        source: positioned at the start of the file.
        decrypt_sums: decrypts `SHA256SUMS.sealed` after the last record; None skips that check.

    Attributes:
        progress: the position after the last checked chunk.
        encrypted_sums: the content of `SHA256SUMS.sealed`, after the end of `records`; empty if the file has none.
    """

    def __init__(self, source: Readable, decrypt_sums: DecryptSums | None = None) -> None:
        self.progress = Progress()
        self._sums = self.encrypted_sums = b""
        self._decrypt_sums = decrypt_sums
        self._archive = _Archive(source)
        self._meta: Meta | None = None

    def result(self) -> tuple[Meta, Manifest]:
        """Return the file's metadata."""
        assert self._meta is not None, "the records come first"
        assert self.progress.manifest is not None, "a checked stream has a manifest"
        return self._meta, self.progress.manifest

    def records(self) -> Iterator[tuple[Progress, Pairs]]:
        """Iterate over the records of each chunk, with the progress after it. The sums are checked after the last one.

        Raises:
            Corrupt, SnapshotMismatch, WrongKey: as `verify_file`.
        """
        written_meta = self._archive.content(META, META_BYTES_MAX)
        self._meta = meta = _decode_meta(written_meta)
        digest = hashlib.sha256()
        for chunk in self._archive.chunks(digest.update):
            self.progress, pairs = advance(self.progress, chunk)
            yield self.progress, pairs
        self._check_stream(meta)
        sums = self._archive.content(SUMS, SUMS_BYTES_MAX)
        if sums != _sums(written_meta, digest.hexdigest()):
            raise SnapshotMismatch("the snapshot's SHA-256 sums are not those of its parts")
        self.encrypted_sums = self._archive.last_content(ENCRYPTED_SUMS, SUMS_BYTES_MAX)
        self._sums = sums
        if self._decrypt_sums is not None:
            self.check_keys(self._decrypt_sums)
        self._archive.check_trailer()

    def _check_stream(self, meta: Meta) -> None:
        if not self.progress.is_complete or self.progress.manifest is None:
            raise Corrupt(f"snapshot: {STATE} is cut short")
        # The stream's manifest repeats the snapshot's id, index and term. Only these are compared; the rest is from `meta`.
        expected = _meta(self.progress.manifest, meta.configuration.servers, meta.size, meta.version)
        if meta != expected:
            raise SnapshotMismatch(f"{META} describes another snapshot than {STATE}")

    def check_keys(self, decrypt_sums: DecryptSums) -> None:
        """Check `SHA256SUMS.sealed`, after the last record; raises like `verify_file`."""
        if not self.encrypted_sums:
            raise WrongKey("the snapshot has no encrypted checksums, so its keys may not be those of this cluster")
        opened = decrypt_sums(self.encrypted_sums)
        if opened is not None and opened != self._sums:
            raise SnapshotMismatch("the snapshot's encrypted checksums do not match")


def read_meta(source: Readable) -> Meta:
    """Return the metadata at the start of a file, without checking the rest; raises like `verify_file`."""
    return _decode_meta(_Archive(source).content(META, META_BYTES_MAX))


def _decode_meta(written: bytes) -> Meta:
    try:
        meta = msgspec.json.decode(written, type=Meta)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Corrupt(f"snapshot: {META} does not decode: {error}") from error
    if meta.version < META_VERSION:
        raise SnapshotMismatch(f"snapshot version {meta.version} is unknown; another program wrote it")
    return meta


class _Archive:
    """Reads the members of a snapshot file in order."""

    def __init__(self, source: Readable) -> None:
        self._unpacked = Unpacker(source)
        self._next: TarInfo | None = None  # a header that was read, and not consumed yet

    def content(self, name: str, bytes_max: int) -> bytes:
        """Return a small member, which must be the next."""
        size = self._enter(name)
        if size > bytes_max:
            raise Corrupt(f"snapshot: {name} has {size} bytes")
        content = self._exactly(size)
        self._skip_padding(size)
        return content

    def last_content(self, name: str, bytes_max: int) -> bytes:
        """Return a small, optional last member; empty if the archive ends without it."""
        self._next = self._header()
        return b"" if self._next is None else self.content(name, bytes_max)

    def chunks(self, seen: Callable[[bytes], object]) -> Iterator[bytes]:
        """Iterate over the chunks of the member `state.bin`; `seen` gets all its bytes."""
        size = left = self._enter(STATE)
        while left:
            length = self._exactly(min(LENGTH_BYTES, left))
            count = int.from_bytes(length, "big")
            left -= len(length) + count
            if count > CHUNK_BYTES_MAX or left < 0:
                raise Corrupt(f"snapshot: a chunk of {count} bytes in {STATE}")
            chunk = self._exactly(count)
            seen(length)
            seen(chunk)
            yield chunk
        self._skip_padding(size)

    def check_trailer(self) -> None:
        """Read to the end, which also checks the file's checksum; only zeros may follow the last member."""
        trailer = self._unpacked.read(TRAILER_BYTES_MAX + 1)
        if len(trailer) > TRAILER_BYTES_MAX or trailer.strip(b"\0"):
            raise Corrupt("snapshot: the file has extra data after the snapshot")

    def _enter(self, name: str) -> int:
        """Return the size of the next member, which must be this one."""
        found = self._next or self._header()
        self._next = None
        if found is None or found.name != name or found.type != REGULAR_FILE or found.size < 0:
            raise Corrupt(f"snapshot: {name} is missing, or not where it should be")
        return found.size

    def _header(self) -> TarInfo | None:
        """Return the next member's header; None at the end."""
        block = self._exactly(BLOCK_BYTES)
        if not block.strip(b"\0"):
            return None
        try:
            return tarfile.TarInfo.frombuf(block, "utf-8", "strict")
        except (tarfile.TarError, ValueError) as error:
            raise Corrupt("snapshot: the file is no tar archive") from error

    def _skip_padding(self, size: int) -> None:
        self._exactly(-size % BLOCK_BYTES)

    def _exactly(self, count: int) -> bytes:
        content = self._unpacked.read(count)
        if len(content) != count:
            raise Corrupt("failed to decompress snapshot: unexpected EOF")
        return content
