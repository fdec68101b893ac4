"""The engines of a node: one object for each type, created when a mount first needs it.

A mount whose engine is missing or broken on this node keeps its data, leases and jobs. Work that needs the engine fails with
`NotLoaded`, which is handled like an unreachable external system.

The first lookup of an engine imports its module, which blocks the event loop. So code that can wait calls `load` first, which
imports in a thread.
"""

from collections.abc import Iterator, Mapping, MutableMapping
from typing import Final, override

from conclave.core.routing.mounts import BUILT_IN_TYPES, RUNNING_VERSION
from conclave.sdk.engine import Engine
from conclave.sdk.registry import EntryPoint, NotLoaded, Registry

ON_DEMAND: Final = "identity"
"""Always mounted, but not created at the start. Only its own paths need it: logins and policies use `core.identity`."""


class Engines(MutableMapping[str, Engine]):
    """Secrets engines or auth methods, by `Mount.engine_key`. Testing for a name and listing the names import nothing.

    Args:
        source: their classes, or the objects themselves.

    Attributes:
        loaded: the objects that exist so far.
        is_lazy: whether `source` is a registry of classes, so that engines are imported at their first use.
    """

    def __init__(self, source: Registry[Engine] | Mapping[str, Engine]) -> None:
        self._registry = source if isinstance(source, Registry) else Registry[Engine]({})
        self.loaded: dict[str, Engine] = {} if isinstance(source, Registry) else dict(source)
        self.is_lazy = isinstance(source, Registry)
        for name in BUILT_IN_TYPES - {ON_DEMAND}:  # These are always mounted, so create those that `source` has now.
            self.find(name)

    def is_loading(self, name: str) -> bool:
        """Start the import of an engine if it needs one, and tell whether `load` would wait for it."""
        return name not in self.loaded and self._registry.is_loading(name)

    async def load(self, name: str) -> None:
        """Wait for the import of an engine, for a limited time. Failures are reported by `require`."""
        if self.is_loading(name):
            await self._registry.load(name)

    def require(self, name: str) -> Engine:
        """Return an engine.

        Raises:
            NotLoaded: this node does not have it, or cannot import it.
        """
        if name not in self:
            raise NotLoaded(
                f'this node does not have the plugin "{name}": install its package and name it in the key "plugins", '
                "or upgrade the node; the mount keeps its data"
            )
        return self[name]

    def find(self, name: str) -> Engine | None:
        """Return an engine; None where `require` raises."""
        try:
            return self.require(name)
        except NotLoaded:
            return None

    @property
    def plugins(self) -> Mapping[str, EntryPoint]:
        """The entry points of the engines that come from other packages."""
        return self._registry.plugins

    def version_of(self, name: str) -> str:
        """Return the version of an engine, as Vault writes it; empty if this node does not have it."""
        if name in self.plugins:
            return f"v{self.plugins[name].version}"
        return RUNNING_VERSION if name in self else ""

    @override
    def __getitem__(self, name: str) -> Engine:
        if name not in self.loaded:
            self.loaded[name] = self._registry[name]()
        return self.loaded[name]

    @override
    def __setitem__(self, name: str, engine: Engine) -> None:
        self.loaded[name] = engine

    @override
    def __delitem__(self, name: str) -> None:
        del self.loaded[name]

    @override
    def __contains__(self, name: object) -> bool:
        return name in self.loaded or name in self._registry

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(dict.fromkeys((*self._registry, *self.loaded)))

    @override
    def __len__(self) -> int:
        return len({*self._registry, *self.loaded})
