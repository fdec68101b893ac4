"""Starts the command line inside conclave.pyz, with as little CPU time as possible."""

import marshal
import os
import stat
import sys
from contextlib import suppress
from functools import cache
from importlib.util import source_hash
from pathlib import Path
from types import CodeType
from typing import cast
from zipimport import zipimporter

lazy import conclave.__main__  # It needs the importer.

_HASH_BYTES = 8


class _Importer(zipimporter):
    """Caches bytecode. Python's own importer compiles a module of a zip at each start, and again to learn its file's name."""

    def get_filename(self, fullname: str) -> str:
        end = f"{os.sep}__init__.py" if self.is_package(fullname) else ".py"
        return f"{self.archive}{os.sep}{self.prefix}{fullname.rpartition('.')[2]}{end}"

    def get_code(self, fullname: str) -> CodeType:
        """A cached file starts with a hash of the source and the bytecode, so an outdated or damaged one is replaced."""
        if not (directory := _cache_directory()) or sys.flags.optimize or not (text := self.get_source(fullname)):
            return super().get_code(fullname)
        file, source = directory / f"{fullname}.{sys.implementation.cache_tag}", text.encode()
        with suppress(OSError):
            content = file.read_bytes()
            if content[:_HASH_BYTES] == source_hash(source + content[_HASH_BYTES:]):
                return cast("CodeType", marshal.loads(content[_HASH_BYTES:]))  # noqa: S302  (the directory is private)
        bytecode = marshal.dumps(code := super().get_code(fullname))
        with suppress(OSError):
            file.write_bytes(source_hash(source + bytecode) + bytecode)
        return code


@cache
def _cache_directory() -> Path | None:
    """Return the directory for bytecode, if only this user can change it. Windows' modes do not tell that."""
    base = Path(os.environ.get("XDG_CACHE_HOME") or Path(os.environ.get("HOME", ""), ".cache"))
    if os.name != "posix" or not base.is_absolute():
        return None
    directory, writable = base / "conclave", stat.S_IWGRP | stat.S_IWOTH
    with suppress(OSError):
        for each, forbidden in ((base.parent, writable), (base, writable), (directory, stat.S_IRWXG | stat.S_IRWXO)):
            if each != base.parent:
                each.mkdir(0o700, exist_ok=True)
            if (status := each.stat()).st_uid != os.geteuid() or status.st_mode & forbidden:
                return None
        return directory
    return None


def start() -> int:
    sys.path_hooks.insert(0, _Importer)
    sys.path_importer_cache.pop(sys.path[0], None)
    return conclave.__main__.start()
