"""The check for a plugin's driver, by which an import reports a connection that this node cannot open."""

import sys

import pytest

from conclave.engines.database.plugins import PLUGINS, check_driver
from conclave.sdk import InvalidRequest


@pytest.mark.parametrize("plugin", PLUGINS)
def test_a_missing_driver_is_named_with_its_extra(plugin, monkeypatch):
    check_driver(plugin)
    for module in ("asyncpg", "aiomysql", "redis"):
        monkeypatch.setitem(sys.modules, module, None)

    with pytest.raises(InvalidRequest, match=f"with the extra '{PLUGINS[plugin][0]}'"):
        check_driver(plugin)
