"""The FILE of the snapshot commands: a path, a pipe, a device, or "-" for a standard stream.

Snapshots are checked before they are passed on, and read more than once. So a pipe goes through a temporary file, which has
only encrypted records. In each function, `word` is FILE as the user has typed it.
"""

import contextlib
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Final

from conclave.cli.command import Call
from conclave.client.errors import CommandError, UsageError
from conclave.formats.files import replacing

STREAM: Final = "-"
COPY_BYTES: Final = 1 << 16


@contextlib.contextmanager
def writing(call: Call, word: str) -> Iterator[IO[bytes]]:
    """Yield a temporary file to write to. Its content reaches the target after the block, and only if that succeeds."""
    target = Path(word).expanduser()
    if word == STREAM and call.stdout.isatty():
        raise UsageError("A snapshot is not written to a terminal; redirect standard output, or name a file")
    if word != STREAM and target.is_dir():
        raise CommandError(f"Error writing the snapshot: {target} is a directory")
    try:
        if is_stream(word):
            with _temporary() as whole:
                yield whole
                whole.seek(0)
                with contextlib.nullcontext(call.stdout.buffer) if word == STREAM else target.open("wb") as opened:
                    shutil.copyfileobj(whole, opened, COPY_BYTES)
                    opened.flush()
        else:
            with replacing(target) as file:
                yield file
    except OSError as error:
        raise CommandError(f"Error writing the snapshot: {word}: {error.strerror}") from error


def is_stream(word: str) -> bool:
    """Tell whether a target must be opened and written, instead of being replaced by a new file.

    That applies to "-", a link, a pipe and a device. Each may lead to standard output, as /dev/stdout does, so a command
    must print nothing else there.
    """
    target = Path(word).expanduser()
    return word == STREAM or target.is_symlink() or (target.exists() and not target.is_file())


@contextlib.contextmanager
def reading(call: Call, word: str) -> Iterator[Path]:
    """Yield a regular file with the content of a source. A path that is missing or a directory is left to the caller."""
    source = Path(word).expanduser()
    if word == STREAM and call.stdin.isatty():
        raise UsageError("A snapshot is not read from a terminal; redirect standard input, or name a file")
    if word != STREAM and not _is_pipe(source):
        yield source
        return
    with contextlib.ExitStack() as stack:
        try:
            whole = stack.enter_context(_temporary())
            with contextlib.nullcontext(call.stdin.buffer) if word == STREAM else source.open("rb") as opened:
                shutil.copyfileobj(opened, whole, COPY_BYTES)
            whole.flush()
        except OSError as error:
            raise CommandError(f"Error copying {word} into a temporary file: {error.strerror}") from error
        try:
            yield Path(whole.name)
        except CommandError as error:  # The message must name the user's source, not the temporary file.
            error.args = (str(error).replace(whole.name, "standard input" if word == STREAM else word),)
            raise


def _is_pipe(source: Path) -> bool:
    try:
        return source.is_fifo() or source.is_socket()
    except OSError:
        return False


@contextlib.contextmanager
def _temporary() -> Iterator[IO[bytes]]:
    """Yield a file that can be opened again by its name. Windows forbids that for a `NamedTemporaryFile`."""
    with (
        tempfile.TemporaryDirectory(prefix="snapshot.", suffix=".incomplete") as directory,
        Path(directory, "snapshot").open("w+b") as file,
    ):
        yield file
