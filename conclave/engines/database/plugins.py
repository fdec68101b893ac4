"""Finds the plugin of a connection in `conclave.engines.DATABASES`. `conclave.sdk.databases` has their interface.

A *plugin* is the class for one kind of database, and a *connection* is a mount's record at `config/<name>`, which names its
plugin. A *driver* is the library with which a plugin talks to its database. Drivers are optional packages, so each is
imported with its plugin.
"""

from collections.abc import Iterator

from conclave.engines import DATABASES
from conclave.engines.database.records import Connection
from conclave.sdk import InvalidRequest, Storage, all_paths
from conclave.sdk.databases import Plugin, Settings, driver
from conclave.sdk.registry import NotLoaded, load_modules


def check_name(name: str) -> None:
    """Check the name of a plugin in a request.

    Raises:
        InvalidRequest: there is no such plugin.
    """
    if name not in DATABASES:
        raise InvalidRequest(f"unknown plugin {name!r}; this server has {', '.join(DATABASES)}")


def plugin_class(name: str) -> type[Plugin]:
    """Return the class of a connection's plugin.

    Raises:
        NotLoaded: this node does not have it, or cannot import it.
    """
    if name not in DATABASES:
        raise NotLoaded(f'this node does not have the database plugin "{name}"; name its package in the key "plugins"')
    return DATABASES[name]


def plugin_or_base(connection: Connection | None) -> type[Plugin]:
    """Return the class of a connection's plugin; the base class if either is missing."""
    try:
        return Plugin if connection is None else plugin_class(connection.plugin)
    except NotLoaded:
        return Plugin


async def load_plugin(name: str) -> type[Plugin]:
    """Return `plugin_class`; the first call waits while a thread imports it and its driver."""
    await DATABASES.load(name)
    plugin = plugin_class(name)
    modules = plugin.libraries  # those that the driver would import at its first connection
    if plugin.library:
        driver_module, _extra = plugin.library
        modules = (driver_module, *modules)
    await load_modules(*modules)
    return plugin


def check_driver(plugin: str) -> None:
    """Check that this node has the driver of a plugin; raises like `driver`."""
    if library := plugin_class(plugin).library:
        driver_module, extra = library  # The error names the extra of Conclave's package that installs the driver.
        driver(driver_module, extra)


def plugins_in(storage: Storage) -> Iterator[str]:
    """Yield the plugin of each connection of a mount."""
    for name in all_paths(storage, "config"):
        if connection := storage.get(f"config/{name}", Connection):
            yield connection.plugin


def open_plugin(settings: Settings) -> Plugin:
    """Return a database that opens its connections when they are needed."""
    return plugin_class(settings.plugin)(settings)
