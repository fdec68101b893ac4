"""The kinds of objects that a mount has, derived from the declarations of its engine.

A live migration copies a mount through the API, from the *source* server to the *target*. It must know which paths to copy.
A fixed path that can be read and written, such as `config`, is a *setting*. If such a path ends in a name, and its folder
can be listed, as with `roles/{name}`, the folder is a *collection*. `special.py` has what declarations cannot tell.
"""

import re
from collections.abc import Callable, Iterable
from typing import Any, Final

from msgspec import Struct

from conclave.copying.outcome import Outcome
from conclave.copying.remote import Remote
from conclave.sdk.collection import item_patterns
from conclave.sdk.engine import Declaration, Engine, Operation
from conclave.sdk.fields.descriptions import Field, fields_of
from conclave.sdk.fields.root_rotation import SCHEDULE_FIELDS

type Fields = dict[str, Any]

_UNRESTRICTING: Final = frozenset(
    {
        *("description", "display_name", "metadata", "custom_metadata", "oauth2_metadata", "poll_interval"),
        *("listing_visibility", "identity_token_key", "passthrough_request_headers", "allowed_response_headers"),
        *("audit_non_hmac_request_keys", "audit_non_hmac_response_keys", "default_lease_ttl", *SCHEDULE_FIELDS),
    }
)
"""The fields that restrict nobody, so that an object may be copied without them.

Any other field of a role, an auth method or a connection may be what keeps somebody out.
"""
NO_SETTINGS: Final = "None of its settings applies on the target."


class Kind(Struct, frozen=True):
    """How to copy the objects of one collection, or one setting.

    Attributes:
        path: of the collection's folder or of the setting, below the mount.
        name: in the report's counts.
        body: the declaration of a write.
        read: returns an object of either server in the form in which it is compared and written.
        prepare: may change the source's object, and report on it.
        options: returns further fields for a write, given the target's object.
        described: the names in a read that describe the object, and do not configure it.
        derived: the names in a read that a server computes during a write, and that must come out the same.
        is_divisible: whether any field may be omitted when the object is copied. That is safe if leaving out the whole
            object would not be more restrictive, as with the tuning of a secrets engine's mount.
        consequence: for the report, if an object is left out.
    """

    path: str
    name: str
    body: type[Struct]
    is_collection: bool = True
    read: Callable[[Remote, str], Fields | None] = Remote.fields
    prepare: Callable[[Fields, Outcome], None] | None = None
    options: Callable[[Fields | None], Fields] | None = None
    described: frozenset[str] = frozenset()
    derived: tuple[str, ...] = ()
    is_divisible: bool = False
    consequence: str = "Clients that need it fail until it is written."

    @property
    def fields(self) -> tuple[Field, ...]:
        return fields_of(self.body)

    def optional(self, names: Iterable[str]) -> set[str]:
        """Return those of the names without which an object may be copied."""
        return {name for name in names if self.is_divisible or name in _UNRESTRICTING}


def declared_kinds(engine: type[Engine]) -> dict[str, Kind]:
    """Return the settings and collections of an engine by their paths."""
    patterns: dict[str, dict[Operation, Declaration]] = {}
    for each in engine.declarations():
        patterns.setdefault(each.pattern, {})[each.operation] = each
    kinds = {}
    item_pattern_by_list = item_patterns(engine)
    for pattern, operations in sorted(patterns.items()):
        read = operations.get(Operation.READ)
        write = operations.get(Operation.UPDATE)
        is_readable = read is not None and read.authenticated
        if not pattern or not is_readable:
            continue
        if write is None or not write.writes or not write.fields:
            continue
        folder = pattern.rpartition("/")[0]
        if "{" not in pattern:
            kinds[pattern] = Kind(pattern, "settings", write.fields, is_collection=False, consequence=NO_SETTINGS)
        elif folder and item_pattern_by_list.get(folder) == pattern and Operation.LIST in patterns.get(folder, {}):
            plural = re.sub(r"\W", "_", folder).removesuffix("s") + "s"  # "static-role" becomes "static_roles"
            kinds[folder] = Kind(folder, f"{engine.type}_{plural}", write.fields)
    return kinds
