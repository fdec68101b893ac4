"""What an engine declares in `Engine.grantable`, so that `access grant` can give access to its objects.

A *grant* gives somebody one *level* of access to one object, without a written policy. The levels are `read`, `write` and
`manage`, or only `use`. The engine declares the policy rules that each level stands for. In this example, a grant of `use` on
`roles/web` permits `update` on `issue/web`:

    class Tickets(Engine):
        grantable = (usable("roles/{name}", {"issue/{name}": "update"}),)
"""

from collections.abc import Mapping

from msgspec import Struct


class Grantable(Struct, frozen=True):
    """A kind of object, and the rules that each level needs.

    Attributes:
        pattern: the path by which people name an object, with one placeholder. A read of that path must show whether the
            object exists.
        levels: the rules of each level, lowest level first. A level includes those before it. Each rule maps a path to its
            capabilities, separated by spaces: `{"read": {"{path}": "read list"}, "write": {"{path}": "create update"}}`.
        has_folders: whether a name that ends in a slash means all objects below it. These need not exist yet.
        descriptions: the paths of rules whose `read` shows no secret, and so needs no approval.
    """

    pattern: str
    levels: Mapping[str, Mapping[str, str]]
    has_folders: bool = False
    descriptions: tuple[str, ...] = ()


def usable(pattern: str, rules: Mapping[str, str]) -> Grantable:
    """Declare a kind of object, such as a role or a key, whose only level is `use`."""
    return Grantable(pattern, {"use": rules})
