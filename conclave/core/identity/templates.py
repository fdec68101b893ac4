"""Templates in the paths of policies: `secret/data/{{identity.entity.name}}/*` is different for each entity.

    identity.entity.id | name | metadata.<key>
    identity.entity.aliases.<mount accessor>.id | name | metadata.<key> | custom_metadata.<key>
    identity.groups.ids.<id>.id | name | metadata.<key>          of a group with the entity as a member
    identity.groups.names.<name>.id | name | metadata.<key>

An *entity* is one person or program, and an *alias* is its name at one auth mount. If a template has no value for an entity,
the rule does not apply.

The people who create entities may not be those who write policies. An entity named `*` must not get everybody's secrets. So
a value that could widen the path (a slash, a `*`, a lone `+`) is rejected, and with it each request of that entity: omitting
only that rule could omit a `deny`.

Source: Vault's page "ACL policy path templating"; rejections measured on a real server. That server also rejects a `+` within
a value, as in `a+b`. Conclave allows it, because it is no wildcard there.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Final

from conclave.core.identity.attributes import NAME_CHARACTERS_MAX, Alias
from conclave.core.identity.entities import Entity, Identities
from conclave.core.identity.groups import GroupHead
from conclave.core.state.view import AREA_IDENTITY, StateView
from conclave.sdk.errors import InvalidRequest

_TEMPLATE: Final = re.compile(
    r"""
    \{\{
    (                                   # the content, such as identity.entity.name
        [^{}]*
        (?:
            (?: \{(?!\{) | \}(?!\}) )   # a single brace
            [^{}]*
        )*
    )
    \}\}
    """,
    re.VERBOSE,
)
"""Reads each character at most twice, for any input, such as unbalanced braces or a thousand spaces.

`split` returns the contents of the templates at the odd positions, and the text around them at the even ones.
"""
VALUES_CHARACTERS_MAX: Final = 1 << 20
"""Limit of all values in the policies of a token, because a short policy can name a long value many times."""


class TemplateEntity:
    """The entity of a token; aliases and groups are read at most once, and only if a template needs them.

    Args:
        aliases: returns its aliases.
        groups: returns its groups and their ancestors.
    """

    def __init__(
        self, entity: Entity, aliases: Callable[[], Sequence[Alias]], groups: Callable[[], Sequence[GroupHead]]
    ) -> None:
        self.entity = entity
        self._read_aliases = aliases
        self._read_groups = groups
        self._aliases: Sequence[Alias] | None = None
        self._groups: Sequence[GroupHead] | None = None

    def aliases(self) -> Sequence[Alias]:
        if self._aliases is None:
            self._aliases = self._read_aliases()
        return self._aliases

    def groups(self) -> Sequence[GroupHead]:
        if self._groups is None:
            self._groups = self._read_groups()
        return self._groups

    @cached_property
    def groups_by_id(self) -> Mapping[str, GroupHead]:
        return {group.id: group for group in self.groups()}

    @cached_property
    def groups_by_name(self) -> Mapping[str, GroupHead]:
        return {group.name: group for group in self.groups()}


class ForbiddenValue(ValueError):
    """A value that would widen a rule's path, or exceeds the limit of all values."""


def check_template(path: str) -> None:
    """Check that every `{{` in a rule's path has its `}}`.

    Raises:
        ValueError: it does not.
    """
    outside_templates = _TEMPLATE.sub("", path)
    if "{{" in outside_templates or "}}" in outside_templates:
        raise ValueError("unbalanced templating characters")


def fill_all(paths: Iterable[str], entity: TemplateEntity | None) -> tuple[str | None, ...]:
    """Return the result of `fill` for each of a token's paths; they share one limit."""
    found = []
    characters_left = VALUES_CHARACTERS_MAX
    for path in paths:
        filled = fill(path, entity, characters_left)
        found.append(filled)
        # A path counts by how much its values have lengthened it.
        characters_left -= max(0, len(filled or "") - len(path))
    return tuple(found)


def fill(path: str, entity: TemplateEntity | None, characters_max: int = VALUES_CHARACTERS_MAX) -> str | None:
    """Return a rule's path for an entity; None if the rule does not apply.

    Args:
        path: with templates.
        entity: None for a token without an entity.
        characters_max: the limit of its values.

    Raises:
        ForbiddenValue: a value would widen the path, or the values are too long.
    """
    if entity is None:
        return None
    parts = _TEMPLATE.split(path)
    for at in range(1, len(parts), 2):
        value = _value(parts[at].strip(), entity)
        if not value:
            return None
        characters_max -= len(value)
        if characters_max < 0:
            raise ForbiddenValue(f"the values of all templates have more than {VALUES_CHARACTERS_MAX} characters")
        if "/" in value or "*" in value or value == "+":
            forbidden = next(mark for mark in "/*+" if mark in value)
            raise ForbiddenValue(f'path "{path}": template substitution contains forbidden value: "{forbidden}"')
        parts[at] = value
    return "".join(parts)


def fill_text(text: str, entity: TemplateEntity | None, forbidden: str) -> str | None:
    """Fill in the templates of a text that is not a policy's path, such as a field of an engine's role.

    Return None if a template has no value for the entity.

    Raises:
        InvalidRequest: a value contains one of the `forbidden` characters.
    """
    parts = _TEMPLATE.split(text)
    for at in range(1, len(parts), 2):
        value = _value(parts[at].strip(), entity) if entity else None
        if not value:
            return None
        for mark in forbidden:
            if mark in value:
                raise InvalidRequest(
                    f"template '{text}' could not be rendered: a value contains the forbidden '{mark}'"
                )
        parts[at] = value
    return "".join(parts)


def template_entity_of(view: StateView, entity_id: str) -> TemplateEntity | None:
    """Return the entity with this id, with its aliases and groups; None if there is none."""
    identities = Identities(view.area(AREA_IDENTITY), view.random, view.now_ns)
    entity = identities.resolve_entity(entity_id)
    if entity is None:
        return None
    return TemplateEntity(entity, lambda: identities.aliases_of(entity), lambda: identities.groups_of(entity.id))


def _value(name: str, entity: TemplateEntity) -> str | None:
    # `name` is the content of a template. Only its first three dots are separators for certain: the rest may have the name
    # of a group or a key of metadata, which can contain dots.
    match name.split(".", 3):
        case ["identity", "entity", "aliases", rest]:
            return _of_alias(entity, rest)
        case ["identity", "entity", *rest]:
            record = entity.entity
            return _attribute(record.id, record.name, {"metadata": record.metadata}, rest)
        case ["identity", "groups", "ids", rest]:
            return _of_group(entity.groups_by_id, rest)
        case ["identity", "groups", "names", rest]:
            return _of_group(entity.groups_by_name, rest)
    return None


def _of_alias(entity: TemplateEntity, rest: str) -> str | None:
    accessor, _, attribute = rest.partition(".")
    alias = next((alias for alias in entity.aliases() if alias.mount_accessor == accessor), None)
    if alias is None:
        return None
    maps = {"metadata": alias.metadata, "custom_metadata": alias.custom_metadata}
    return _attribute(alias.id, alias.name, maps, attribute.split(".", 1))


def _of_group(groups: Mapping[str, GroupHead], rest: str) -> str | None:
    """Return an attribute of a group, by a text such as "team.a.metadata.owner".

    A group's name may contain dots, so each dot is tried as its end: first "team", then "team.a".
    """
    dot = rest.find(".")
    while 0 <= dot <= NAME_CHARACTERS_MAX:
        group = groups.get(rest[:dot])
        if group is not None:
            attribute = rest[dot + 1 :].split(".", 1)
            value = _attribute(group.id, group.name, {"metadata": group.metadata}, attribute)
            if value is not None:
                return value
        dot = rest.find(".", dot + 1)
    return None


def _attribute(
    own_id: str, own_name: str, maps: Mapping[str, Mapping[str, str] | None], attribute: Sequence[str]
) -> str | None:
    # `attribute` is the end of a template, such as ["name"] or ["metadata", "owner"]. `maps` has the object's kinds of
    # metadata, by their names in a template.
    match attribute:
        case ["id"]:
            return own_id
        case ["name"]:
            return own_name
        case [kind, *key] if kind in maps:
            return (maps[kind] or {}).get(".".join(key))
    return None
