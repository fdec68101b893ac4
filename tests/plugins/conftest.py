"""A directory for packages, and a server in memory that starts again with other plugins."""

import importlib
import sys

import pytest

from conclave import engines, methods, plugins
from conclave.core.routing.engines import Engines
from tests.clients import client
from tests.plugins import packages


class Site:
    """Installed packages, as this process sees them."""

    def __init__(self, directory):
        self.directory = directory

    def use(self, *arguments, **more):
        """Install the sample package, and name it; see `packages.install`."""
        self.forget()
        packages.install(self.directory, *arguments, **more)
        importlib.invalidate_caches()
        plugins.add(plugins.find([packages.PACKAGE]))

    def forget(self):
        plugins.remove(plugins.added())
        sys.modules.pop("conclave_sample", None)

    def restart(self, vault, more_source=""):
        """Give a server the engines of a new process; with None, that has no plugins."""
        self.forget() if more_source is None else self.use(more_source)
        pipeline = vault.fake.pipeline
        system = pipeline.engines["system"]
        pipeline.engines, pipeline.methods = Engines(engines.REGISTRY), Engines(methods.REGISTRY)
        pipeline.engines["system"] = system
        pipeline.caches.clear()


@pytest.fixture
def site(tmp_path, monkeypatch):
    (tmp_path / "site").mkdir()
    monkeypatch.syspath_prepend(tmp_path / "site")
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    made = Site(tmp_path / "site")
    yield made
    made.forget()


@pytest.fixture
def vault(site):
    with client() as started:
        site.restart(started)
        yield started
