"""Makes one engine of several topics.

`sys/` is a single mount, and so needs a single engine, but its routes lie in many packages. A *topic* is a class with some of
these routes, as methods marked by `@operation`. Like an `Engine`, it may have the attributes `recoverable`, `same_routes`,
`snapshot_reads`, `spellings` and `unlisted`.

A topic that needs *parts* of the node is a dataclass, and each field without a default gets the part of its type. For
example, the field `node: LocalNode` gets the first part that is a `LocalNode`.
"""

import dataclasses
from collections.abc import Sequence
from typing import Any, ClassVar, override

from conclave.sdk.engine import Engine, Operation
from conclave.sdk.engine.declarations import declared_on

_Topic = type[Any]


class Topics(Engine):
    """An engine for `sys/` whose handlers are the methods of one object for each of its `topics`.

    Args:
        parts: what the topics may ask for.

    Raises:
        TypeError: two topics have the same operation or the same name of a handler, or a topic needs a missing part.
    """

    type = "system"
    prefers_specific_patterns = True  # So the order of the topics does not matter.
    topics: ClassVar[Sequence[_Topic]] = ()
    _owners: ClassVar[dict[str, _Topic]]
    """The topic of each handler, by its name."""

    @override
    def __init_subclass__(cls) -> None:
        cls._owners = _owners_of(cls.topics)
        cls.same_routes = (*cls.same_routes, *_collected(cls.topics, "same_routes"))
        cls.recoverable = _collected(cls.topics, "recoverable")
        cls.snapshot_reads = _collected(cls.topics, "snapshot_reads")
        cls.spellings = (*cls.spellings, *_collected(cls.topics, "spellings"))
        cls.unlisted = _collected(cls.topics, "unlisted")
        super().__init_subclass__()

    def __init__(self, *parts: object) -> None:
        self.objects = {topic: topic(**_needs_of(topic, parts)) for topic in self.topics}

    @override
    @classmethod
    def handler_classes(cls) -> Sequence[_Topic]:
        return cls.topics

    @override
    def handler_named(self, name: str) -> Any:
        return getattr(self.objects[self._owners[name]], name)


def _collected(topics: Sequence[_Topic], attribute: str) -> tuple[Any, ...]:
    return tuple(each for topic in topics for each in getattr(topic, attribute, ()))


def _owners_of(topics: Sequence[_Topic]) -> dict[str, _Topic]:
    owners: dict[str, _Topic] = {}
    routes: dict[tuple[str, Operation], _Topic] = {}
    for topic in topics:
        for declared in (each for member in vars(topic).values() for each in declared_on(member)):
            other = routes.setdefault((declared.pattern, declared.operation), topic)
            if other is not topic:
                raise TypeError(f"{topic.__name__}: {other.__name__} already serves {declared.pattern!r}")
            # A handler is found by its name alone, so no two topics may share a name. `before_init` names a
            # second handler, or is empty.
            for name in filter(None, (declared.handler_name, declared.before_init)):
                other = owners.setdefault(name, topic)
                if other is not topic:
                    raise TypeError(f"{topic.__name__}.{name}: {other.__name__} has that name, too; choose another")
    return owners


def _needs_of(topic: _Topic, parts: Sequence[object]) -> dict[str, object]:
    # Returns the keyword arguments with which the topic is created.
    needs = {}
    fields = dataclasses.fields(topic) if dataclasses.is_dataclass(topic) else ()
    for field in fields:
        if field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING:
            found = [part for part in parts if field.type in type(part).__mro__]
            if not found:
                offered = ", ".join(type(part).__name__ for part in parts)
                raise TypeError(f"{topic.__name__}.{field.name}: its type must be one of {offered}")
            needs[field.name] = found[0]
    return needs
