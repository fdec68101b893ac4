"""Every built-in engine and method can take over its records from Vault or OpenBao."""

import inspect
import pkgutil
from pathlib import Path

import pytest

from conclave import engines, methods
from conclave.sdk.importing import Importer

BUILT_IN = {**engines.REGISTRY, **{f"auth/{name}": method for name, method in methods.REGISTRY.items()}}


@pytest.mark.parametrize("name", BUILT_IN)
def test_it_has_an_importer_in_a_file_beside_it(name):
    engine = BUILT_IN[name]
    assert engine.importer, "see docs/internals/writing-an-engine.md"
    importer = pkgutil.resolve_name(engine.importer)

    assert issubclass(importer, Importer)
    assert importer.import_records is not Importer.import_records
    assert Path(inspect.getfile(importer)) == Path(inspect.getfile(engine)).with_name("importing.py")
