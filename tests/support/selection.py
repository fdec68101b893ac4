"""A plugin of pytest that selects tests by their markers. See docs/internals/testing.md."""

import pytest


def pytest_addoption(parser):
    parser.addoption("--suite", action="append", default=[], help="also run the tests of this suite")


@pytest.hookimpl(tryfirst=True)  # before `-m` reads the markers
def pytest_collection_modifyitems(config, items):
    """Leave out the suites that were not named: some must run in a network namespace."""
    selected, others = [], []
    for item in items:
        if item.nodeid.startswith("tests/e2e/"):
            item.add_marker("servers")
        suite = item.get_closest_marker("suite")
        (selected if suite is None or suite.args[0] in config.option.suite else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = selected
