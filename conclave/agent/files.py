"""Reads credentials, and replaces files atomically: a reader sees the old or the new content, with its final permissions."""

import grp
import os
import pwd
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from conclave.agent.errors import AgentError
from conclave.formats.files import replacing
from conclave.formats.text import TextError, clean_value, decode_text, read_file

_NEW_FILE_MODE: Final = 0o644
_UNCHANGED_ID: Final = -1
"""As a user or a group, it makes `chown` keep the present one."""


def read_text(path: str) -> str:
    """Return the text of a file in any common encoding.

    Raises:
        AgentError: it cannot be read.
    """
    try:
        return decode_text(read_file(Path(path)), path)
    except TextError as error:
        raise AgentError(str(error)) from error


def read_value(path: str) -> str:
    """Return a file's text without surrounding white space.

    Raises:
        AgentError: it cannot be read, or is empty.
    """
    value = clean_value(read_text(path))
    if not value:
        raise AgentError(f"{path}: the file is empty")
    return value


def write(
    path: Path,
    content: bytes,
    mode: int | None = None,
    user: str = "",
    group: str = "",
    *,
    creates_directories: bool = False,
    keeps_backup: bool = False,
) -> bool:
    """Give a file this content; return whether the content changed. Mode and owner default to the old file's.

    Raises:
        AgentError: it cannot be written; the old file is intact.
    """
    owner = owner_ids(user, group)
    try:
        old = path.stat() if path.exists() else None
        if old and not stat.S_ISREG(old.st_mode):  # /dev/null or a pipe must not be replaced
            path.write_bytes(content)
            return True
        if not mode:
            mode = stat.S_IMODE(old.st_mode) if old else _NEW_FILE_MODE
        previous = None  # There is no file, or it is unreadable.
        if old and os.access(path, os.R_OK):
            previous = path.read_bytes()
        is_changed = previous != content
        if old and not is_changed and _has_mode_and_owner(old, mode, owner):
            return False
        if creates_directories:
            path.parent.mkdir(0o755, parents=True, exist_ok=True)
        if keeps_backup and is_changed and previous is not None:
            _replace(path.with_name(path.name + ".bak"), previous, mode, owner, old)
        _replace(path, content, mode, owner, old)
    except OSError as error:
        raise AgentError(f"cannot write {path}: {error.strerror}") from error
    return is_changed


def owner_ids(user: str, group: str) -> tuple[int, int]:
    """Return the numbers of a user and a group, given by name or number; -1 for an empty one.

    Raises:
        AgentError: a name is unknown.
    """
    try:
        return _user_id(user), _group_id(group)
    except KeyError:
        raise AgentError(f"unknown user or group: {user}:{group}") from None


def _user_id(user: str) -> int:
    if not user:
        return _UNCHANGED_ID
    return int(user) if user.isdecimal() else pwd.getpwnam(user).pw_uid


def _group_id(group: str) -> int:
    if not group:
        return _UNCHANGED_ID
    return int(group) if group.isdecimal() else grp.getgrnam(group).gr_gid


def _has_mode_and_owner(old: os.stat_result, mode: int, owner: tuple[int, int]) -> bool:
    user_id, group_id = owner
    has_user = user_id in (_UNCHANGED_ID, old.st_uid)
    has_group = group_id in (_UNCHANGED_ID, old.st_gid)
    return stat.S_IMODE(old.st_mode) == mode and has_user and has_group


def _replace(path: Path, content: bytes, mode: int, owner: tuple[int, int], old: os.stat_result | None) -> None:
    with replacing(path, prefix=".conclave-") as file:  # hidden from programs that read a whole directory
        file.write(content)
        file.flush()
        # The new file gets the old one's owner if possible. A configured user or group then overrides that, and must succeed.
        if old:
            with suppress(OSError):  # only root may give a file away
                os.fchown(file.fileno(), old.st_uid, old.st_gid)
        if owner != (_UNCHANGED_ID, _UNCHANGED_ID):
            os.fchown(file.fileno(), *owner)
        os.fchmod(file.fileno(), mode)
