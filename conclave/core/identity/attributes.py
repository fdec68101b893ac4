"""The common part of entities and groups: name, policies, metadata and aliases, and their limits. Pure."""

from collections.abc import Sequence
from typing import Final, Protocol
from urllib.parse import quote

from msgspec import Struct

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.metadata import check_metadata
from conclave.storage.barrier.tree import NAME_BYTES_MAX

NAME_CHARACTERS_MAX: Final = 512
ENTRIES_MAX: Final = 1000
"""Limit of policies, and of members of each kind."""


class Alias(Struct, array_like=True, frozen=True):
    """The name of an entity or group at an auth mount. New fields go last, with defaults."""

    id: str
    name: str
    mount_accessor: str
    entity_id: str  # for the alias of a group, the group's id
    created_ns: int
    updated_ns: int
    metadata: dict[str, str] | None = None  # from the last login
    custom_metadata: dict[str, str] | None = None
    merged_from_ids: list[str] = []  # entities that had it before they were merged
    external_id: str = ""  # the user's id at an identity provider
    issuer: str = ""  # that provider


class Attributes(Protocol):
    """The common fields of entities and groups."""

    @property
    def name(self) -> str:
        """Its name, unique and case-insensitive."""

    @property
    def policies(self) -> list[str]:
        """The policies for its tokens."""

    @property
    def metadata(self) -> dict[str, str] | None:
        """Strings by name."""


def name_key(name: str) -> str:
    """Return the record name for finding a name, case-insensitive."""
    # No record's name is longer than `NAME_BYTES_MAX`. The cut bounds the work for a huge name, and leaves it too long to
    # match any record.
    return quote(name[: NAME_BYTES_MAX + 1].lower(), safe="")


def check_attributes(after: Attributes, before: Attributes | None) -> None:
    """Check only the changed fields, because an unchanged one may have been stored before its limit existed.

    Raises:
        InvalidRequest: a field exceeds its limit.
    """
    if before is None or after.name != before.name:
        check_name(after.name)
    if before is None or after.policies != before.policies:
        _check_policies(after.policies)
    if before is None or after.metadata != before.metadata:
        check_metadata(after.metadata)


def check_name(name: str) -> None:
    """Check the name of an entity, a group or an alias.

    Raises:
        InvalidRequest: it is empty or too long.
    """
    if not 0 < len(name) <= NAME_CHARACTERS_MAX:
        raise InvalidRequest(f"a name has 1 to {NAME_CHARACTERS_MAX} characters")


def _check_policies(policies: Sequence[str]) -> None:
    if len(policies) > ENTRIES_MAX:
        raise InvalidRequest(f"at most {ENTRIES_MAX} policies can be given, not {len(policies)}")
    if any(len(policy) > NAME_CHARACTERS_MAX for policy in policies):
        raise InvalidRequest(f"the name of a policy has at most {NAME_CHARACTERS_MAX} characters")
