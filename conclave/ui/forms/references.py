"""The objects that a field refers to: the options of its picker, the ids of typed names, and warnings about unknown ones.

Some fields name other objects, such as the policies of a role. A *picker* is a control that suggests the existing ones,
each as an `Option`. A field's `Reference` names the lists that have them; `refers_to` in `sdk/fields/marks.py` explains its
attributes. A list with a leading slash is a whole API path; any other is below the mount that the form writes to. `path` is
always the API path of that write.

A form calls `offer` to fill its pickers. For a submitted value, `ids_of` turns names into the ids that the API takes, and
`warnings_about` reports names that do not exist.

The lists are read with the person's own token, and only by calls that it is known to allow, so the audit log gets no denials.
Without a list, a control takes typed text, and the API decides.
"""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from conclave.sdk.errors import InvalidRequest, NotFound, RequestError
from conclave.sdk.fields.marks import ENTITIES, GROUPS, POLICIES, Reference
from conclave.sdk.formats import matches_glob
from conclave.sdk.names import AUTH_PREFIX, GRANT_GROUPS, ROOT, login_name
from conclave.ui import filters
from conclave.ui.context import PageContext
from conclave.ui.forms import users
from conclave.ui.forms.controls import Control, Option

OPTIONS_MAX: Final = 1000
"""Of one picker, to keep its page small. Other names can be typed; entities and groups are searched."""
IDS_AT_ONCE: Final = 100
"""The saved ids whose names one request fetches."""
READS_MAX: Final = 50
"""The names of one field that are checked by reading each."""
ANYBODY: Final = Reference(ENTITIES.lists, is_checked=False, name_key="name")
"""For the routes of `sys/access/`. Offers the entities and the users, and also takes a role that has never logged in."""
_SEARCHABLE: Final = (ENTITIES, ANYBODY, GROUPS)
# An entity with a generated name, such as "entity_1", is shown by a *login*: a user's name with its auth method.
_LOGIN: Final = re.compile(
    r"""
    (?P<user> .+ ) [ ] \( [^()]+ \)               # "alice (ldap)"
    (?: [ ] < (?P<entity> entity [\w.-]+ ) > )?   # " <entity_1>"
    """,
    re.VERBOSE,
)
"""An `Option.login`, or its `text`."""
_CHOSEN: Final = re.compile(
    r"""
    .+ [ ] < (?P<unique>
        entity [\w.-]+          # an entity's generated name: "alice (ldap) <entity_1>"
      | [0-9a-f]{8} - [\w.-]+   # an entity's id
      | auth/ [^<>]+            # a user's path: "bob (userpass) <auth/userpass/users/bob>"
    ) >
    """,
    re.VERBOSE,
)
"""The `Option.text` of an entity or a user. `pickers.js` has the same pattern."""
_TABLES: Final = ("sys/auth", "sys/mounts")
"""The lists that the API returns for a read, instead of for a LIST."""
_ID: Final = re.compile(
    r"""
      [0-9a-f]{8} (?: - [0-9a-f]{4} ){3} - \S+  # a UUID, with any ending
    | auth_ \S+                                 # the accessor of an auth method
    """,
    re.VERBOSE,
)
"""Matches an id or accessor. `ids_of` accepts one even if no list has it, because it may be of another namespace."""


async def offer(ctx: PageContext, path: str, controls: Iterable[Control]) -> None:
    """Give the controls their options."""
    found: dict[Reference, list[Option] | None] = {}
    for control in controls:
        if (reference := control.field.refers_to) is None:
            continue
        if reference not in found:
            # One more than the limit shows `search_address` that the list goes on.
            found[reference] = await options_of(ctx, path, reference, OPTIONS_MAX + 1)
        if options := found[reference]:
            shown = worth_offering(reference, options[:OPTIONS_MAX])
            if address := search_address(ctx, reference, options):
                control.search_address = address
                # The list is cut off, so it may lack objects that are saved in the field. The picker needs their names, too.
                missing = sorted(set(control.items_of(control.saved)) - {each.id for each in shown})
                shown += await with_ids(ctx, reference, missing)
            control.offer(shown)


def worth_offering(reference: Reference, options: Iterable[Option]) -> list[Option]:
    """Leave out the root policy, which hardly any field takes, and the groups that only carry grants."""
    if reference == GROUPS:
        return [each for each in options if not each.name.startswith(GRANT_GROUPS)]
    return [each for each in options if not (reference.lists == POLICIES.lists and each.name == ROOT)]


def name_in(text: str) -> str:
    """Return the unique name in the text of a chosen option of `ANYBODY`. Typed text stays as it is."""
    chosen = _CHOSEN.fullmatch(text)
    return chosen["unique"] if chosen else text


def list_path(reference: Reference) -> str:
    """Return the API path that lists entities or groups."""
    return reference.lists[0].removeprefix("/") + "/"


def search_address(ctx: PageContext, reference: Reference, options: list[Option]) -> str:
    """Return the URL at which a picker searches for more options; empty if it has them all, or their list has no search."""
    if reference not in _SEARCHABLE or len(options) <= OPTIONS_MAX:
        return ""
    return ctx.url(list_path(reference), view="options", of="anybody" if reference == ANYBODY else None)


async def with_ids(ctx: PageContext, reference: Reference, ids: list[str]) -> list[Option]:
    """Return the entities or groups with the first `OPTIONS_MAX` of these ids, if the token may list them."""
    options: list[Option] = []
    for start in range(0, min(len(ids), OPTIONS_MAX), IDS_AT_ONCE):
        piece = ",".join(ids[start : start + IDS_AT_ONCE])
        options += await options_of(ctx, ctx.path, reference, IDS_AT_ONCE, ids=piece) or ()
    return options


async def options_for(ctx: PageContext, path: str, reference: Reference, texts: Iterable[str]) -> list[Option] | None:
    """Return options among which to look up `texts`, which are names, ids or aliases; None if they cannot be listed.

    Usually that is the whole list. If there are more than `OPTIONS_MAX` entities or groups, each text is searched instead.
    """
    if reference not in _SEARCHABLE:
        return await options_of(ctx, path, reference)
    options = await options_of(ctx, path, reference, OPTIONS_MAX + 1)  # One more shows that the list goes on.
    if options is None or len(options) <= OPTIONS_MAX:
        return options
    found: list[Option] = []
    for name in _searched_names(texts):
        # With `whole`, the search matches only a whole name or alias.
        found += await options_of(ctx, path, reference, OPTIONS_MAX, search=name, whole="true") or ()
    return found


def _searched_names(texts: Iterable[str]) -> set[str]:
    """Return the texts; for "alice (ldap)" also "alice", and for "alice (ldap) <entity_1>" also "entity_1"."""
    names = set(texts)
    inner_names = set()
    for name in names:
        if login := _LOGIN.fullmatch(name):
            inner_names.add(login["entity"] or login["user"])
    names |= inner_names
    return names


async def options_of(
    ctx: PageContext, path: str, reference: Reference, limit: int = 0, **query: str
) -> list[Option] | None:
    """Return the objects, sorted by their labels; None if they cannot be listed.

    The fixed values of `reference.also`, such as "*", come first.

    Args:
        limit: of the objects from each list; 0: none.
        query: further fields for the LIST request, such as `search`.
    """
    options = []
    # `ANYBODY` has the lists of `ENTITIES`, so here and in `_option` a comparison of `lists` covers both.
    query |= {"limit": str(limit or ""), "display_names": "true" if reference.lists == ENTITIES.lists else ""}
    for folder in await _folders(ctx, path, reference):
        listed = await _listed(ctx, folder, query)
        if listed is None:
            return None
        options += [_option(reference, key, info) for key, info in listed.items() if key not in reference.also]
    if reference == ANYBODY:
        options += await _users_beside(ctx, options, query.get("search", ""), limit)
    ordered = sorted(set(options), key=lambda each: (each.label.casefold(), each))
    return [*(Option(name=each, id=each) for each in reference.also), *ordered]


async def _users_beside(ctx: PageContext, entities: list[Option], search: str, limit: int) -> list[Option]:
    """Return the users of userpass that are not among `entities`; a user has no entity before its first login.

    A user with an angle bracket in its path is left out, because `Option.text` uses those to enclose the path.
    """
    known = {each.login for each in entities}
    found = (await users.search(ctx, search)).found
    offered = [user for user in found if user.label not in known and {"<", ">"}.isdisjoint(user.path)]
    return [Option(name=user.path, id=user.path, login=user.label) for user in offered[: limit or None]]


async def _folders(ctx: PageContext, path: str, reference: Reference) -> list[str]:
    """Return the API paths of a reference's lists; "" for one below a mount that the token does not see."""
    mount = await ctx.mounts.at(path)
    folders = []
    for each in reference.lists:
        if each.startswith("/"):
            folders.append(each[1:])
        elif mount:
            folders.append(mount.path + each)
        else:
            folders.append("")
    return folders


async def _listed(ctx: PageContext, folder: str, query: Mapping[str, str]) -> dict[str, Any] | None:
    """Return the keys of a list with their details; None if it is denied or fails, because the form works without it."""
    try:
        if folder in _TABLES:
            if not await _allowed(ctx, [folder], "read"):
                return None
            return await ctx.api.read(folder)
        if not folder or not await _allowed(ctx, [f"{folder}/"], "list"):
            return None
        data = (await ctx.api.call("LIST", f"{folder}/", query=query)).data
    except RequestError as error:
        is_empty_list = isinstance(error, NotFound) and not error.messages
        return {} if is_empty_list else None
    details = data.get("key_info") or {}
    return {key: details.get(key, {}) for key in data.get("keys") or ()}


async def _allowed(ctx: PageContext, paths: list[str], capability: str) -> list[str]:
    permissions = await ctx.api.permissions(paths)
    return [path for path in paths if permissions.is_known and permissions.allows(path, capability)]


def _option(reference: Reference, key: str, info: Mapping[str, Any]) -> Option:
    is_entity = reference.lists == ENTITIES.lists
    aliases = info.get("aliases") or ()
    if info.get("alias"):  # An external group has a single one.
        aliases = [info["alias"]]
    logins = dict.fromkeys(filter(None, map(login_name, aliases)))
    # An empty `name_key` or `id_key` finds nothing in `info`, so the list's key serves as the name or the id.
    name = info.get(reference.name_key) or key
    shown = filters.known_as(info) if is_entity else name
    return Option(
        name=name,
        id=info.get(reference.id_key) or key,
        aliases=tuple(logins),
        login="" if shown == name else shown,
        is_chosen_by_id=reference == ANYBODY,
        is_disabled=is_entity and bool(info.get("disabled")),
    )


class Index:
    """Finds an object by its id, or else its name, or else one of its aliases."""

    def __init__(self, options: Iterable[Option]) -> None:
        self._exact: dict[str, Option] = {}
        self._names: dict[str, set[Option]] = {}
        self._aliases: dict[str, set[Option]] = {}
        for each in options:
            self._exact.setdefault(each.name, each)
            self._exact[each.id] = each
            if each.login:
                self._exact[each.text] = each
            self._names.setdefault(_folded(each.name), set()).add(each)
            for alias in filter(None, (*each.aliases, each.login)):
                self._aliases.setdefault(alias.lower(), set()).add(each)

    def find(self, text: str) -> Option | None:
        """Return the object that a text names.

        Raises:
            InvalidRequest: it names several.
        """
        if text in self._exact:
            return self._exact[text]
        found = sorted(self._names.get(_folded(text)) or self._aliases.get(text.lower()) or ())
        if len(found) > 1:
            raise InvalidRequest(f'"{text}" is ambiguous; choose one of {", ".join(each.text for each in found[:5])}')
        return found[0] if found else None


def _folded(name: str) -> str:
    # People may type the auth method "userpass/" as "Userpass" or "auth/userpass".
    return name.lower().removeprefix(AUTH_PREFIX).removesuffix("/")


async def ids_of(ctx: PageContext, path: str, control: Control, value: Any) -> Any:
    """Return a value with ids instead of names.

    Raises:
        InvalidRequest: a name is unknown or ambiguous.
    """
    reference = control.field.refers_to
    saved = set(control.items_of(control.saved))
    assert reference is not None
    # Saved ids and offered options need no search. An unchanged value needs no list at all.
    known = saved | {each.text for each in control.options}
    added = [text for text in control.items_of(value) if text not in known]
    options = None if value == control.saved else await options_for(ctx, path, reference, added)
    if options is None:
        return value
    index = Index([*options, *control.options])
    ids = []
    for text in control.items_of(value):
        if text in saved:
            ids.append(text)
        elif found := index.find(text):
            ids.append(found.id)
        elif not reference.is_checked or _ID.fullmatch(text):
            ids.append(text)
        else:
            advice = " as an entity; a user or role gets one at its first login" if reference == ENTITIES else ""
            raise InvalidRequest(f'"{text}" does not exist{advice}')
    return list(dict.fromkeys(ids)) if isinstance(value, list) else ids[0]


async def warnings_about(ctx: PageContext, path: str, control: Control, value: Any) -> list[str]:
    """Return warnings about the names in a value that do not exist, or whose objects do not allow the record at `path`."""
    reference = control.field.refers_to
    assert reference is not None
    if not reference.is_checked:
        return []
    names = [each for each in control.items_of(value) if each not in reference.also]
    if reference == POLICIES:
        names = [each.lower() for each in names]
    options = await options_of(ctx, path, reference)
    if options is None:  # A token that may not list the objects may still read each.
        records = await _read_each(ctx, path, reference, names)
        missing = [name for name, record in records.items() if record is None]
    else:
        records = await _read_each(ctx, path, reference, names) if reference.admitted_by else {}
        missing = _unlisted(names, options)
    warnings = []
    if missing:
        warnings.append(_missing_warning(control.label, missing))
    if reference.admitted_by:
        warnings += _admission_warnings(records, reference.admitted_by, path.rpartition("/")[2])
    return warnings


def _unlisted(names: Iterable[str], options: Iterable[Option]) -> list[str]:
    """Return the names that no option has. A list shows only "a/" of the name "a/b"."""
    known = {text for each in options for text in (each.name, each.id)}
    unlisted = []
    for name in names:
        first_segment, slash, _ = name.partition("/")
        if name not in known and first_segment + slash not in known:
            unlisted.append(name)
    return unlisted


def _missing_warning(label: str, names: list[str]) -> str:
    quoted = ", ".join(f'"{name}"' for name in names)
    verb = "does" if len(names) == 1 else "do"
    return f"{label}: {quoted} {verb} not exist"


def _admission_warnings(records: Mapping[str, dict[str, Any] | None], admitted_by: str, own_name: str) -> list[str]:
    """Return a warning for each record whose field `admitted_by` has no pattern that matches `own_name`."""
    warnings = []
    for name, record in records.items():
        if record and not any(matches_glob(each, own_name) for each in record.get(admitted_by) or ()):
            warnings.append(f'"{name}" does not allow "{own_name}"; add it to {admitted_by} there')
    return warnings


async def _read_each(
    ctx: PageContext, path: str, reference: Reference, names: list[str]
) -> dict[str, dict[str, Any] | None]:
    """Return the objects that the token may read below their list; None for one that does not exist."""
    folder, *other_folders = await _folders(ctx, path, reference)
    # A name gives the path of its object only if there is one list, and the keys of that list are the names.
    names_give_paths = folder and not other_folders and not reference.name_key
    paths = {f"{folder}/{name}": name for name in names[:READS_MAX]} if names_give_paths else {}
    records: dict[str, dict[str, Any] | None] = {}
    with suppress(RequestError):
        for each in await _allowed(ctx, list(paths), "read"):
            try:
                # The page does not show this record. `masked` keeps reports from counting the read as a use.
                records[paths[each]] = await ctx.api.masked().read(each)
            except NotFound:
                records[paths[each]] = None
    return records
