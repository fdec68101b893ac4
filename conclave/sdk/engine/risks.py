"""What an engine declares in `Engine.reviewed`, so that `conclave report` lists its unsafe objects.

An *object* is a role, a configuration or the like. A new object gets the safe default of each field, but a stored or imported
one keeps its own value, which may be unsafe. The report lists each such `Risk`, with the command that mends it.

    def risks_of_role(ctx: MountContext, name: str) -> Iterator[Risk]:
        role = ROLES.get(ctx, name)
        if role and role.allows_guests:
            yield Risk("it admits guests", {"allow_guests": "false"})

    class Tickets(Engine):
        reviewed = (Reviewed(roles_in("role/", area="roles/"), risks_of_role),)
"""

import shlex
from collections.abc import Callable, Iterable, Mapping

from msgspec import Struct

from conclave.sdk.engine.contexts import MountContext
from conclave.sdk.engine.reports import Stored


class Risk(Struct, frozen=True):
    """An unsafe setting, and the request that mends it without changing anything else.

    Attributes:
        problem: what can happen, as a clause: "it issues certificates for any IP address". It must contain no secret.
        fields: those of the request. A word in capitals stands for a value that only the operator knows.
        verb: of the command line: "write", "patch" or "delete".
        path: of the request, within the mount; by default, that of the object.
    """

    problem: str
    fields: Mapping[str, str] = {}
    verb: str = "write"
    path: str = ""

    def command(self, mount_path: str, object_path: str) -> str:
        """Return the request as a command for a shell."""
        fields = [f"{name}={value}" for name, value in self.fields.items()]
        return shlex.join(["conclave", self.verb, mount_path + (self.path or object_path), *fields])


class Named(Struct, frozen=True):
    """A few objects that have no records of their own, so that a function lists their names.

    Attributes:
        area: the part of their paths between the mount and the name, such as "oidc/provider/".
    """

    area: str
    names: Callable[[MountContext], Iterable[str]]


class Reviewed(Struct, frozen=True):
    """Objects that can be unsafe. A report shows a token only the risks of the objects that it may read.

    Attributes:
        objects: `Stored` for those with one record each in a directory, `Named` for those that a function lists, or the path
            of a single one, such as "config".
        risks: gets the name of an object, or that path. It only reads, and yields nothing for a missing object.
    """

    objects: Stored | Named | str
    risks: Callable[[MountContext, str], Iterable[Risk]]
