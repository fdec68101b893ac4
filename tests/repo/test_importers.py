"""Every built-in engine and method that Vault or OpenBao has can take over its records from them."""

import inspect
import pkgutil
from pathlib import Path

import pytest

from conclave import engines, methods
from conclave.sdk.importing import Importer

BUILT_IN = {**engines.REGISTRY, **{f"auth/{name}": method for name, method in methods.REGISTRY.items()}}
NOT_IN_VAULT = {"kubernetes-signer"}
"""No snapshot of Vault or OpenBao has records of these."""


@pytest.mark.parametrize("name", sorted(NOT_IN_VAULT))
def test_an_engine_that_only_conclave_has_needs_no_importer(name):
    assert not BUILT_IN[name].importer


@pytest.mark.parametrize("name", sorted(BUILT_IN.keys() - NOT_IN_VAULT))
def test_it_has_an_importer_in_a_file_beside_it(name):
    engine = BUILT_IN[name]
    assert engine.importer, "see docs/internals/writing-an-engine.md"
    importer = pkgutil.resolve_name(engine.importer)

    assert issubclass(importer, Importer)
    assert importer.import_records is not Importer.import_records
    assert Path(inspect.getfile(importer)) == Path(inspect.getfile(engine)).with_name("importing.py")
