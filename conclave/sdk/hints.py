"""What the web interface cannot derive from an operation's declaration. Hints change nothing in the API. Pure.

    @operation("rotate-root/{name}", update=True)
    @hints(belongs_to="config", destroys="The current password stops working.")
    async def rotate_root(self, ctx: MountContext, name: str) -> Step: ...

An engine without hints has usable and safe pages. They are derived from its patterns:

* A LIST at "roles", with "roles/{name}", becomes a list of records with Add, Edit and Delete.
* A read and a write without placeholders become a setting.
* "roles/{name}/rotate" becomes an operation on the page of each item. So does "creds/{name}", if only one list has `{name}`.
* Anything else becomes an operation of the mount.

Pages do not offer unauthenticated paths, further patterns of the same handlers, and patterns that start with an entry of
`Engine.unlisted`.

Opening a page reads only lists, records and settings, and never a read with `writes=True`. A value with a name such as
"password" or "key" stays on the server until it is revealed. An edit sends the untouched fields back, and asks for a secret
that no read returns. `fields/marks.py` has the marks that improve these forms.
"""

from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct

from conclave.sdk.engine import Declaration, Engine

_HINTS: Final = "__conclave_hints__"


class Hints(Struct, frozen=True):
    """The hints of one handler; `hints` explains them."""

    title: str = ""
    is_viewable: bool | None = None
    destroys: str | None = None
    belongs_to: str | None = None
    lists: str = ""
    creates: bool = True
    edits: bool = True
    wipes: bool = False


def hints[Handler: Callable[..., Any]](
    *,
    title: str = "",
    is_viewable: bool | None = None,
    destroys: str | None = None,
    belongs_to: str | None = None,
    lists: str = "",
    creates: bool = True,
    edits: bool = True,
    wipes: bool = False,
) -> Callable[[Handler], Handler]:
    """Describe all operations of a handler for the web interface.

    Args:
        title: of its list, setting or operation; by default it comes from the path.
        is_viewable: whether opening a page may send this read, because it has no side effect and is not a secret. By
            default, that is true for the reads of records and settings that do not declare `writes`. With False,
            a list shows only its names.
        destroys: a sentence that says what is lost; people confirm it first. By default they confirm a DELETE, and a path
            with a word such as "revoke". Empty: nothing is lost.
        belongs_to: the path of the list whose items it works on; empty for none. By default, it is the only list whose
            items have the same start or the same placeholder.
        lists: for a read that lists items, its object with their names: "data", or one within it, such as "data.headers".
        creates: False for a write that only changes existing items.
        edits: False for a write that only creates, or that replaces a record with a new secret.
        wipes: whether it destroys so much that people confirm it by typing its path.
    """

    def mark(handler: Handler) -> Handler:
        handler.__dict__[_HINTS] = Hints(title, is_viewable, destroys, belongs_to, lists, creates, edits, wipes)
        return handler

    return mark


def hints_of(engine: type[Engine], declared: Declaration) -> Hints:
    """Return the hints of an operation."""
    name = declared.handler_name
    return getattr(getattr(engine.class_of_handler(name), name), _HINTS, Hints())
