"""`kv edit`: a secret as JSON in the user's editor.

The file is in a private directory, which also takes the editor's swap and backup files. The directory is removed at the end,
unless the file has changes that the server has not stored.

The *base* is the version of the secret that the user's text started from. If the secret differs from the base at the time of
the write, that is a conflict. If the user edits again, the other writer's changes are merged into the file, key by key, and
their version becomes the new base.
"""

import json
import os
import re
import shutil
import signal
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple, NoReturn

from conclave.cli.command import OUTPUT_FLAGS, YES, Call, command, doing
from conclave.cli.commands.kv import show_version
from conclave.cli.kv_paths import MOUNT, KvPath, kv_path
from conclave.cli.run.program import ENDING_SIGNALS, KEYBOARD_SIGNALS, handling
from conclave.cli.settings import bulk_settings
from conclave.client.connection import RESPONSE_BYTES_MAX
from conclave.client.errors import EXIT_OK, CommandError, Held, Missing, Rejected, ServerError, UsageError
from conclave.client.responses import Secret
from conclave.formats.documents.json_text import Literal, compact_json, pretty_json
from conclave.formats.text import TextError, decode_text, printable, read_file, variable, without_last_commas
lazy from conclave.cli.run.platforms import native

_ENDING_SIGNALS: Final = ENDING_SIGNALS - KEYBOARD_SIGNALS
_ESCAPE_OR_NOT_ASCII: Final = re.compile(r"\\u00(?:26|3c|3e)|\\.|[^\0-~]")
"""Matches in JSON: the escape of "&", "<" or ">"; any other escape; or a character after "~" in Unicode.

Other escapes stay unchanged. They are matched so that an escaped backslash before "u0026" is not taken for an escape of "&".
"""


class _Version(NamedTuple):
    """The newest version of a secret; its number is 0 if there is none, or the engine has no versions."""

    data: dict[str, Any]
    number: int


@dataclass
class _Draft:
    """The file in the editor, and its base, which a merge replaces."""

    file: Path
    base: _Version


class _Conflict(ServerError):
    def __init__(self) -> None:
        super().__init__("The check-and-set failed: the secret was changed while you edited it. Nothing was written.")


@command("kv edit [options] KEY", *OUTPUT_FLAGS, MOUNT, YES, arguments=(1, 1))
def edit(call: Call) -> int:
    """Change or create a secret in your editor.

    The editor is $EDITOR, else $VISUAL, else vi, or notepad on Windows. It gets the secret as JSON. An unchanged or empty
    file writes nothing, and somebody else's change is not overwritten. After an error, it offers to edit again; if you
    decline, it keeps the file. If somebody else has changed the secret, -yes merges their changes and reopens the editor
    once; your values take precedence. With -yes, any other error ends the command.

    The file is in a private directory below $TMPDIR, $XDG_RUNTIME_DIR or /dev/shm, and is removed at the end. On macOS
    ($TMPDIR) and Windows (%TEMP%), that directory is on the disk.

        $ conclave kv edit -mount=secret app
        $ EDITOR="code --wait" conclave kv edit secret/app
    """
    bulk_settings(call.client.settings)  # This rejects flags that only make sense for a single request.
    editor = _editor(call)
    place = kv_path(call, is_change=True)
    if not (place.is_kv and place.key) or call.argument(0).endswith("/"):
        raise UsageError("kv edit needs the path of one key/value secret, not of a folder")
    base = _read(call, place)
    if not base.data:
        call.warn(f"{place.api_path()} has no current value; the editor starts with an empty secret.")
    with (
        # A signal becomes `SystemExit`, so that `_draft` can clean up. Shells report a signal as 128 plus its number.
        handling(_ENDING_SIGNALS, lambda number: sys.exit(128 + number)),
        _draft(call, place, base) as draft,
    ):
        is_first = True
        while True:
            _run_editor(call, editor, draft.file)
            try:
                data = _typed(draft.file)
                if data is None or compact_json(data) == compact_json(draft.base.data):
                    call.warn("Nothing was changed.")
                    return EXIT_OK
                written = _write(call, place, draft.base, data)
                break
            except CommandError as error:
                is_first_conflict = is_first and isinstance(error, _Conflict)
                if call.flags.boolean("yes") and not is_first_conflict:
                    raise  # A script as the editor would repeat its mistake for ever.
                is_first = False
                _ask_to_edit_again(call, error)
                if isinstance(error, _Conflict):
                    draft.base = _merge(call, draft.file, draft.base, _read(call, place))
    return show_version(call, written, place)


def _read(call: Call, place: KvPath) -> _Version:
    with doing(f"Error reading {place.api_path()}"):
        try:
            body = call.client.needing_results().request("GET", place.api_path()).body
        except Missing as error:  # a deleted version still has its number
            body = error.body
    # A `Literal` keeps the text of its number, so that 1.50 is written back as 1.50.
    found = json.loads(body, parse_float=Literal, parse_int=Literal).get("data") or {}
    if not place.is_versioned:
        return _Version(found, 0)
    return _Version(found.get("data") or {}, int((found.get("metadata") or {}).get("version", 0)))


def _write(call: Call, place: KvPath, base: _Version, data: dict[str, Any]) -> Secret | None:
    # Check-and-set alone would miss a deletion, and a new secret that has reached the same version number. So the secret is
    # read again, and compared with the base. With -wait-for-approval, a versioned secret relies on check-and-set alone:
    # the read may need an approval of its own, and its result is outdated by the time the write is approved.
    is_compared = not (place.is_versioned and call.flags.boolean("wait-for-approval"))
    if is_compared and compact_json(_read(call, place).data) != compact_json(base.data):
        raise _Conflict
    body = compact_json({"data": data, "options": {"cas": base.number}} if place.is_versioned else data)
    try:
        with doing(f"Error writing data to {place.api_path()}"):
            return call.client.write(place.api_path(), body.encode(errors="backslashreplace"))
    except Rejected as error:
        if "did not match the current version" in error.cause:
            raise _Conflict from None
        raise


def _merge(call: Call, file: Path, base: _Version, newest: _Version) -> _Version:
    """Add the other writer's changes to the file, except for keys that the user has changed too. Return the new base."""
    typed = _typed(file) or {}
    mine = _changed(base.data, typed)
    theirs = _changed(base.data, newest.data)
    conflicting = mine & theirs & _changed(typed, newest.data)  # The same change on both sides is no conflict.
    if conflicting:
        keys = printable(", ".join(sorted(conflicting)))
        if not call.agrees(f"Both of you changed: {keys}. Continue with your values?"):
            raise _Conflict
    kept = {key: value for key, value in newest.data.items() if key not in mine}
    file.write_bytes(_document(kept | {key: value for key, value in typed.items() if key in mine}))
    return newest


def _changed(old: dict[str, Any], new: dict[str, Any]) -> set[str]:
    return (old.keys() ^ new.keys()) | {key for key in old if compact_json(old[key]) != compact_json(new.get(key))}


def _ask_to_edit_again(call: Call, error: CommandError) -> None:
    """Raise the error, unless a person wants to try again."""
    how = ", with the other changes merged in" if isinstance(error, _Conflict) else ""
    waits_for_approval = isinstance(error, Held)
    if waits_for_approval or not call.agrees(f"{error}\nEdit again{how}?", by_default=True):
        raise error


# --- the file ---


@contextmanager
def _draft(call: Call, place: KvPath, base: _Version) -> Iterator[_Draft]:
    """Yield a private file with a secret; in memory, if the system has a place for that and TMPDIR names no other."""
    places = (call.environment.get("TMPDIR"), call.environment.get("XDG_RUNTIME_DIR"), *native.MEMORY_DIRECTORIES)
    parent = next((each for each in places if each and os.access(each, os.W_OK)), None)
    file = Path(tempfile.mkdtemp(prefix="conclave-edit-", dir=parent)) / "secret.json"
    draft = _Draft(file, base)
    is_kept = False
    try:
        file.touch(0o600)
        file.write_bytes(_document(base.data))
        yield draft
    except BaseException:
        is_kept = file.is_file() and file.read_bytes() not in (_document(draft.base.data), b"")
        if is_kept:
            file.chmod(0o600)  # the editor may have replaced it
            cas = f" -cas={draft.base.number}" if place.is_versioned else ""
            arguments = native.shell_line([*_destination_flags(call), f"{place.mount}/{place.key}", f"@{file}"])
            call.warn(
                f"Your text is kept in {file}\nRemove its directory when you are done. This replaces the secret with it:\n"
                f"  conclave kv put{cas} {arguments}"
            )
        raise
    finally:
        if not is_kept:
            shutil.rmtree(file.parent, ignore_errors=True)


def _destination_flags(call: Call) -> list[str]:
    return [
        f"-{name}={call.flags.text(name)}" for name in ("server", "address", "namespace") if call.flags.is_typed(name)
    ]


def _document(data: dict[str, Any]) -> bytes:
    """Return JSON for people: "&", "<" and ">" as they are, and invisible characters as escapes."""

    def legible(found: re.Match[str]) -> str:
        text = found[0]
        if text.startswith("\\u00"):  # the escape of "&", "<" or ">"
            return chr(int(text[-2:], 16))
        if text.isprintable():
            return text
        return json.dumps(text)[1:-1]  # its escape, without the quotes

    return _ESCAPE_OR_NOT_ASCII.sub(legible, pretty_json(data)).encode() + b"\n"


def _typed(file: Path) -> dict[str, Any] | None:
    """Return the secret in the file; None if the file is empty."""
    try:
        text = without_last_commas(decode_text(read_file(file, RESPONSE_BYTES_MAX), file.name))
        if not text.strip():
            return None
        data = json.loads(
            text,
            parse_float=Literal,
            parse_int=Literal,
            parse_constant=_reject_constant,
            object_pairs_hook=_with_unique_keys,
        )
        # The parser accepts deeper nesting than `compact_json` can write. This trial, with two spare levels for the
        # request around the data, raises `RecursionError` here, where the user can still edit again.
        compact_json([[data]])
    except TextError as error:
        raise CommandError(f"Error reading {error}") from None
    except (ValueError, RecursionError) as error:
        raise CommandError(f"Error: the text is not valid JSON: {error}") from None
    if not isinstance(data, dict):
        raise CommandError('Error: a secret must be a JSON object, such as {"key": "value"}')
    return data


def _with_unique_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    for key, count in Counter(key for key, _ in pairs).items():
        if count > 1:
            raise ValueError(f"the key {key!r} is repeated")
    return dict(pairs)


def _reject_constant(word: str) -> NoReturn:
    """Reject NaN and Infinity, which Python's parser accepts although they are not JSON."""
    raise ValueError(f"{word} needs quotes")


# --- the editor ---


def _editor(call: Call) -> str:
    """Return the editor's command line."""
    _, line = variable(call.environment, "EDITOR", "VISUAL")
    if not line and (call.flags.boolean("non-interactive") or not call.stdin.isatty()):
        raise CommandError(f"Error: {native.EDITOR} needs a person at a terminal; set EDITOR, or use `kv patch`")
    return line or native.EDITOR


def _run_editor(call: Call, editor: str, file: Path) -> None:
    """Wait for the editor. Ctrl+C reaches it too, and is left to it."""
    postponed: list[int] = []
    with handling(KEYBOARD_SIGNALS, lambda _: None), ExitStack() as stack:
        # An exit before `terminate` is registered would leave the editor running. So signals are only noted until then.
        with handling(_ENDING_SIGNALS, postponed.append):
            process = stack.enter_context(native.start_editor(editor, file, call.environment))
            stack.callback(process.terminate)
        for number in postponed:
            signal.raise_signal(number)
        process.wait()
    if process.returncode:
        raise CommandError(f"The editor exited with {process.returncode}. Nothing was written.")
