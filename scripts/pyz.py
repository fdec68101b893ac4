"""Build the client as one file: `python scripts/pyz.py [FILE]`, by default dist/conclave.pyz.

It has each module that the commands import, also lazily, unless loading that module needs a library outside `LIBRARIES`.
The same commit, libraries and Python give the same bytes.
"""

import ast
import functools
import importlib.metadata
import importlib.util
import marshal
import sys
import zipfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from conclave import revision
from conclave.cli.registry import REGISTRY

ROOT: Final = Path(__file__).resolve().parents[1]
LIBRARIES: Final = {"dotenv": "python-dotenv", "tqdm": "tqdm", "yaml": "PyYAML"}
"""The packed libraries and their distributions. They work without compiled code."""
COMMANDS: Final = ("conclave.__main__", *(place.partition(":")[0] for place in REGISTRY.values()))
FREQUENT: Final = (
    *(
        "conclave.__main__",
        "conclave.cli.main",
        "conclave.client.api",
        "conclave.client.stored_token",
        "conclave.client.tls",
    ),
    *(REGISTRY[name].partition(":")[0] for name in ("kv get", "read", "run")),
)
"""These and their imports also get bytecode, for starts without a cache. Other versions of Python use the source."""
BYTES_MAX: Final = 1_000_000
_UNCHECKED_BYTECODE: Final = importlib.util.MAGIC_NUMBER + b"\1".ljust(12, b"\0")  # PEP 552
_MAIN: Final = b"""\
import sys

if sys.version_info < (3, 15):
    sys.exit("conclave needs Python 3.15 or later; this is Python %d.%d." % sys.version_info[:2])

from pyz_start import start

sys.exit(start())
"""
"""Every Python must be able to parse this."""


def build(target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    with target.open("wb") as file:
        file.write(b"#!/usr/bin/env python3\n")
        with zipfile.ZipFile(file, "w") as archive:
            for name, content in sorted(_files()):
                archive.writestr(zipfile.ZipInfo(name), content, zipfile.ZIP_DEFLATED, 9)
    target.chmod(0o755)
    if target.stat().st_size >= BYTES_MAX:
        sys.exit(f"{target} must be smaller than {BYTES_MAX} bytes")


def _files() -> Iterator[tuple[str, bytes]]:
    yield "__main__.py", _MAIN
    yield "pyz_start.py", (ROOT / "scripts/pyz_start.py").read_bytes()
    yield "LICENSE", (ROOT / "LICENSE").read_bytes()
    for library in map(importlib.metadata.distribution, LIBRARIES.values()):
        (licence,) = (each for each in library.files or () if each.name.startswith("LICEN"))
        yield f"licenses/{library.name}-{library.version}", licence.read_binary()
    frequent = _loaded_with(FREQUENT)
    for module in packed():
        file = _source(module)
        assert file, "a packed module has a source"
        name, source = file.relative_to(_base(module.partition(".")[0])), file.read_bytes()
        if module == revision.__name__ and (found := revision.find()):
            source = source.replace(revision.ARCHIVED.encode(), f"{found.commit} {found.seconds}".encode())
        yield name.as_posix(), source
        if module in frequent:
            code = compile(source, name.as_posix(), "exec", optimize=0)
            yield f"{name.as_posix()}c", _UNCHECKED_BYTECODE + marshal.dumps(code)
        if file.stem == "__init__":
            for data in (*file.parent.glob("*.json"), *file.parent.glob("*.yaml")):
                yield name.with_name(data.name).as_posix(), data.read_bytes()


def packed() -> set[str]:
    """Return the modules of the file."""
    found: set[str] = set()
    waiting = set(COMMANDS)
    while waiting:
        module = waiting.pop()
        if all(map(_source, _loaded_with([module]))):
            found.add(module)
            waiting |= imports(module).keys() - found
    return found


def _loaded_with(modules: Iterable[str]) -> set[str]:
    """Return the modules that loading these needs, up to the first that cannot be packed."""
    found: set[str] = set()
    waiting = list(modules)
    while waiting and all(map(_source, waiting)):
        found.add(module := waiting.pop())
        waiting += [name for name, is_needed in imports(module).items() if is_needed and name not in found]
    return found.union(waiting)


@functools.cache
def imports(module: str) -> dict[str, bool]:
    """Return a module's imports outside the standard library, and whether each is unconditional."""
    file = _source(module)
    assert file, "only sources are read"
    tree, parent = ast.parse(file.read_bytes()), module.rpartition(".")[0]
    found = {parent: True} if parent else {}
    for node in ast.walk(tree):  # the top level comes first
        if isinstance(node, ast.Import):
            names = [each.name for each in node.names]
        elif isinstance(node, ast.ImportFrom):
            package = module if file.stem == "__init__" else parent
            base = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
            names = [base, *filter(_source, (f"{base}.{each.name}" for each in node.names))]
        else:
            continue
        for name in names:
            if name.partition(".")[0] not in sys.stdlib_module_names:
                found.setdefault(name, node in tree.body and not node.is_lazy)
    return found


@functools.cache
def _source(module: str) -> Path | None:
    """Return the file of a module that may be packed."""
    parts = module.split(".")
    if parts[0] not in ("conclave", *LIBRARIES) or module == "conclave.server.startup":  # it would announce a start
        return None
    place = _base(parts[0]).joinpath(*parts)
    return next(filter(Path.is_file, (place / "__init__.py", place.with_suffix(".py"))), None)


@functools.cache
def _base(package: str) -> Path:
    return (
        Path(str(importlib.metadata.distribution(LIBRARIES[package]).locate_file(""))) if package in LIBRARIES else ROOT
    )


if __name__ == "__main__":
    build(Path(sys.argv[1]) if sys.argv[1:] else ROOT / "dist/conclave.pyz")
