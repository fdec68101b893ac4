"""A collection of named records, declared once. Its usual handlers and `Engine.exists` are derived from that.

    ROLES = Collection("roles/{name}", "role", Role)

    class Chat(Engine):
        exists = exists_in(ROLES)
        read_role = ROLES.reader("Return a role.", structs.asdict)
        delete_role = ROLES.deleter("Delete a role.")
        list_roles = ROLES.lister("List the roles.")

The write, and any handler that does more than these, is an ordinary `@operation` that uses `path` and `get`.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any

from conclave.sdk.engine import PLACEHOLDER, Context, Declaration, Engine, Later, Operation, Response, compile_pattern
from conclave.sdk.engine.declarations import with_declarations
from conclave.sdk.engine.spellings import CASE_FOLDS, Spelling
from conclave.sdk.errors import or_not_found
from conclave.sdk.hints import hints, hints_of
from conclave.sdk.listing import Page, list_names


class Collection[R]:
    """The records of one type in one directory of a mount's storage.

    Args:
        pattern: of one record in the API. Its last segment is its only placeholder.
        directory: in the storage, without a trailing slash.
        record_type: what is stored.
        stored_name: converts a name for the storage, as `str.lower` does. It may reject the name. If it is one of
            `CASE_FOLDS`, policies see the converted name, too, on every route that starts with `pattern`. So a client
            cannot avoid a `deny` by changing the case; see `Engine.spellings`.
    """

    def __init__(
        self, pattern: str, directory: str, record_type: type[R], stored_name: Callable[[str], str] = str
    ) -> None:
        self._list_pattern, _, last = pattern.rpartition("/")
        placeholder = PLACEHOLDER.fullmatch(last)
        if placeholder is None or "{" in self._list_pattern:
            raise TypeError(f"{pattern!r}: the last segment of a collection must be its only placeholder")
        self._pattern = pattern
        self._placeholder = placeholder[1]
        self._record_type = record_type
        self._stored_name = stored_name
        self._spellings: tuple[tuple[str, Spelling], ...] = ()
        if stored_name in CASE_FOLDS:
            self._spellings = ((self._placeholder, Spelling(pattern, stored_name)),)
        self.directory = directory

    def path(self, name: str) -> str:
        """Return the storage path of a record."""
        return f"{self.directory}/{self._stored_name(name)}"

    def get(self, ctx: Context, name: str) -> R | None:
        """Return a record; None if it does not exist."""
        return ctx.storage.get(self.path(name), self._record_type)

    def exists(self, ctx: Context, path: str) -> bool | None:
        """Tell whether the record at a path of the API exists; None for a path outside the collection."""
        found = compile_pattern(self._pattern).fullmatch(path)
        return ctx.storage.exists(self.path(found[1])) if found else None

    def reader(self, summary: str, describe: Callable[[R], Mapping[str, object]]) -> Callable[..., Response]:
        """Return the handler of a read, which responds with the fields from `describe`, or with `NotFound`."""

        # The placeholder can have any name. Its value arrives in `placeholders`, or else as `name`; likewise in `deleter`.
        def read(_: Engine, ctx: Context, name: str = "", **placeholders: str) -> Response:
            return Response(describe(or_not_found(self.get(ctx, placeholders.get(self._placeholder, name)))))

        declared = Declaration(self._pattern, Operation.READ, summary=summary, spellings=self._spellings)
        return with_declarations(read, declared)

    def deleter(self, summary: str) -> Callable[..., Response]:
        """Return the handler of a delete, which also succeeds for a missing record."""

        def delete(_: Engine, ctx: Context, name: str = "", **placeholders: str) -> Response:
            ctx.storage.delete(self.path(placeholders.get(self._placeholder, name)))
            return Response()

        declared = Declaration(self._pattern, Operation.DELETE, writes=True, summary=summary, spellings=self._spellings)
        return with_declarations(delete, declared)

    def lister(self, summary: str, *, at: tuple[str, ...] = (), title: str = "") -> Callable[..., Response | Later]:
        """Return the handler of a LIST with paging. `at` replaces its usual path; `title` is for the web interface."""

        @hints(title=title)
        def names(_: Engine, ctx: Context, body: Page) -> Response | Later:
            return list_names(ctx.storage, self.directory, body)

        paths = at or (self._list_pattern,)
        return with_declarations(
            names, *(Declaration(each, Operation.LIST, fields=Page, summary=summary) for each in paths)
        )


def item_patterns(engine: type[Engine]) -> dict[str, str]:
    """Return the pattern of each list of an engine, with the pattern of its items; empty if they have no paths.

    This reads the routes, so it also finds collections whose handlers are not derived. A list is a LIST, or a read with
    the hint `lists`. Its items are one placeholder below its path, or below the singular of its path. For example, the
    routes `roles/` and `role/{name}` give {"roles": "role/{name}"}.
    """
    routes = [(each.pattern.rstrip("/"), each) for each in engine.declarations()]
    has_root = any(not pattern for pattern, _ in routes)
    item_by_folder: dict[str, str] = {}
    folder_by_list = {}
    for pattern, declared in routes:
        folder, _, last_segment = pattern.rpartition("/")
        if PLACEHOLDER.fullmatch(last_segment) and not declared.operation.is_listing:
            item_by_folder.setdefault(folder, pattern)
        if declared.operation is Operation.LIST or hints_of(engine, declared).lists:
            # A list such as `{path...}` stands for the mount's top folder, unless that folder has a route of its own.
            is_whole_mount = not has_root and re.fullmatch(r"\{\w+\.\.\.\}", pattern)
            folder_by_list[pattern] = "" if is_whole_mount else pattern
    item_by_list = {}
    for pattern, folder in folder_by_list.items():
        if "{" not in folder:
            singular = folder.removesuffix("s")
            item_by_list[pattern] = item_by_folder.get(folder) or item_by_folder.get(singular, "")
    return item_by_list


def exists_in(*collections: Collection[Any], setting: str | None = None) -> Callable[..., bool | None]:
    """Return `Engine.exists` for these collections, and for a setting that is stored at its path in the API."""

    def exists(_: Engine, ctx: Context, path: str) -> bool | None:
        if path == setting:
            return ctx.storage.exists(path)
        for collection in collections:
            does_exist = collection.exists(ctx, path)
            if does_exist is not None:  # The path is in this collection.
                return does_exist
        return None

    return exists
