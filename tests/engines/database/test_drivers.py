"""The check for a plugin's driver, by which an import reports a connection that this node cannot open."""

import sys

import pytest

from conclave.engines import DATABASES
from conclave.engines.database.plugins import check_driver
from conclave.sdk import InvalidRequest


@pytest.mark.parametrize("plugin", DATABASES)
def test_a_missing_driver_is_named_with_its_extra(plugin, monkeypatch):
    check_driver(plugin)
    module, extra = DATABASES[plugin].library
    monkeypatch.setitem(sys.modules, module, None)

    with pytest.raises(InvalidRequest, match=f"with the extra '{extra}'"):
        check_driver(plugin)
