"""Who has changed a versioned secret: `created_by`, `deleted_by` and `last_updated_by` in its metadata.

A secret has a small table of authors, and its versions refer to them by number. So a client that writes again and again adds
one byte to each version. Number 0, and any number that is not in the table, means unknown.
"""

from collections.abc import Callable, Collection
from typing import Final

from msgspec import Struct

from conclave.sdk import Context
from conclave.sdk.auth.clients import client_id

AUTHORS_MAX: Final = 128
"""Authors that one secret keeps; the oldest are dropped first."""
ACTOR_CHARACTERS_MAX: Final = 256


class Author(Struct, array_like=True, frozen=True, gc=False):
    """A client and its operation. New fields go last, with defaults."""

    actor: str  # the display name of its token
    operation: str
    client_id: str = ""  # the id of its entity; without an entity, a hash of its token's policies and namespace
    is_entity: bool = False  # whether `client_id` is the id of an entity


UPGRADE: Final = Author("kv_upgrade", "upgrade")
"""The author of a secret that was written before its mount was upgraded to a versioned one."""


def author_of(ctx: Context, operation: str) -> Author:
    token = ctx.token
    if token is None:  # Only the engine's scheduled tasks write without a token.
        return Author("kv_schedule", operation)
    client = client_id(token.entity_id, ctx.request.namespace, token.policies)
    return Author(token.display_name[:ACTOR_CHARACTERS_MAX], operation, client, is_entity=bool(token.entity_id))


def with_author(
    authors: dict[int, Author], author: Author, used: Callable[[], Collection[int]]
) -> tuple[dict[int, Author], int]:
    """Return a table that contains an author, and the author's number in it. `authors` is not changed.

    If the author is new, the table drops the authors that the secret no longer refers to. `used` returns the numbers that it
    still refers to, and is called only then.
    """
    for number, known in authors.items():
        if known == author:
            return authors, number
    needed = used()
    number = max(authors, default=0) + 1
    kept = [(known_number, known) for known_number, known in authors.items() if known_number in needed]
    newest = kept[-(AUTHORS_MAX - 1) :]  # This leaves room for the new author.
    return dict([*newest, (number, author)]), number


def describe_author(author: Author) -> dict[str, str]:
    """Return an author as Vault shows it."""
    shown = {"actor": author.actor, "operation": author.operation}
    if author.client_id:
        shown["client_id"] = author.client_id
    if author.is_entity:
        shown["entity_id"] = author.client_id
    return shown
