"""CRC-32C (Castagnoli), the checksum of log entries and snapshot chunks: LMDB's pages have none.

It finds accidents, not attacks; encrypted records carry an authentication tag besides. Source: RFC 3720, appendix B.4.
"""

import importlib.util
from importlib.machinery import PathFinder
from types import ModuleType
from typing import Final


def checksum(data: bytes | bytearray, seed: int = 0) -> int:
    """Return the CRC-32C of `data`, continued from `seed` (the checksum of what stood before it)."""
    return int(_CRC32C(data, seed))


def _library() -> ModuleType:
    """Return the extension module of `crc32c`, or the whole package if a version has another layout.

    A plain `import crc32c` would also import the package's command line, and read its metadata. That would cost each node
    1.6 MB and 15 ms.
    """
    package = importlib.util.find_spec("crc32c")
    extension = package and PathFinder.find_spec("crc32c._crc32c", package.submodule_search_locations)
    if extension is None or extension.loader is None:
        return importlib.import_module("crc32c")
    module = importlib.util.module_from_spec(extension)
    extension.loader.exec_module(module)
    return module


_CRC32C: Final = _library().crc32c
