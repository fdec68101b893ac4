"""What an engine declares in `Engine.grantable`, so that `access grant` can give access to its objects.

class Tickets(Engine):
    grantable = (usable("roles/{name}", {"issue/{name}": "update"}),)
"""

from collections.abc import Mapping

from msgspec import Struct


class Grantable(Struct, frozen=True):
    """A kind of object, and the rules that each level needs.

    Attributes:
        pattern: how people name one, with one placeholder. A read there must show whether it exists.
        levels: for each, the capabilities that it adds to the level before, by the path of a rule.
        has_folders: whether a name that ends in a slash means all objects below it. These need not exist yet.
        descriptions: the paths of rules whose `read` shows no secret, and so needs no approval.
    """

    pattern: str
    levels: Mapping[str, Mapping[str, str]]
    has_folders: bool = False
    descriptions: tuple[str, ...] = ()


def usable(pattern: str, rules: Mapping[str, str]) -> Grantable:
    """Return a role or a key, whose only level is `use`."""
    return Grantable(pattern, {"use": rules})
