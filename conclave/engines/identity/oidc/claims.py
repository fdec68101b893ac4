"""Templates that add claims to an identity token: JSON in which each `{{placeholder}}` stands for a whole value. Pure.

For example, `{"user": {{identity.entity.name}}}` gives the claim `"user": "alice"`. These are the placeholders:

    identity.entity.id | name | metadata | metadata.<key> | groups.ids | groups.names
    identity.entity.aliases.<mount accessor>.id | name | metadata[.<key>] | custom_metadata[.<key>]
    time.now | time.now.plus.<duration> | time.now.minus.<duration>

A missing value is empty. Placeholders within strings or keys are rejected, so an entity's data cannot change the structure.
Source: Vault's page "Identity tokens", "Token contents and templates".
"""

import contextlib
import re
from collections.abc import Iterable, Iterator
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from conclave.core.context.request_context import RequestContext
from conclave.core.identity.attributes import Alias
from conclave.core.identity.entities import Entity
from conclave.core.identity.templates import TemplateEntity
from conclave.sdk import MULTILINE, InvalidRequest
from conclave.sdk.body_check import decode_object
from conclave.sdk.formats import NANOSECONDS, TextError, base64_text, decode_text, one_word, parse_seconds

RESERVED: Final = ("iat", "aud", "exp", "iss", "sub", "namespace", "nonce", "auth_time", "at_hash", "c_hash")
TEMPLATE_CHARACTERS_MAX: Final = 8192
CLAIMS_BYTES_MAX: Final = 44 * 1024
"""Limit of a token's filled templates, so that it stays below `jwt.TOKEN_CHARACTERS_MAX`."""

type Template = Annotated[
    Annotated[str, Meta(max_length=TEMPLATE_CHARACTERS_MAX)] | None,
    Meta(
        description="Further claims, as JSON (plain or in Base64) or as comma-separated pairs such as "
        "`user={{identity.entity.name}}`. See docs/reference/access.md."
    ),
    MULTILINE,
]

_PLACEHOLDER: Final = re.compile(r"\{\{ (?P<name> [^{}]* ) \}\}", re.VERBOSE)
"""For example `{{time.now}}`."""
_QUOTED: Final = re.compile(r'" (?P<placeholder> \{\{ [^{}]* \}\} ) "', re.VERBOSE)
"""For example `"{{time.now}}"`."""
_PAIR: Final = re.compile(r"(?P<claim> [^={}]+ ) = \s* (?P<placeholder> \{\{ [^{}]* \}\} ) \s*", re.VERBOSE)
"""One entry of a template's short form, for example `user={{identity.entity.name}}`."""
_ONLY_A_VALUE: Final = '{"":0}'
"""Replaces each placeholder when a template is checked. It is valid JSON only as a whole value, so a placeholder within a
string or in the place of a key causes a syntax error."""
_NOBODY: Final = TemplateEntity(Entity(id="", name="", created_ns=0, updated_ns=0), aliases=list, groups=list)
_NO_ALIAS: Final = Alias(id="", name="", mount_accessor="", entity_id="", created_ns=0, updated_ns=0)
"""Stands in if the entity has no alias at the placeholder's mount, so that all its values are empty."""


def checked_template(text: str) -> str:
    """Return the JSON form of a client's template.

    Raises:
        InvalidRequest: it is not a JSON object, has an unknown placeholder, or sets a reserved claim.
    """
    template = _from_short_form(_from_base64(text))
    for name in claim_names(template):
        if name in RESERVED:
            raise InvalidRequest(f'top level key "{name}" not allowed. Restricted keys: {", ".join(RESERVED)}')
    # A trial with an empty entity rejects unknown placeholders.
    filled([template], _NOBODY, now_ns=0)
    return template


def _from_base64(text: str) -> str:
    """Decode a template in Base64; any other text stays as it is."""
    try:
        return decode_text(base64_text.decode(one_word(text)), "template")
    except ValueError, TextError:
        return text


def _from_short_form(text: str) -> str:
    """Turn `a={{x}}, b={{y}}` into `{"a": {{x}}, "b": {{y}}}`; any other text stays as it is."""
    members = []
    for part in text.split(","):
        pair = _PAIR.fullmatch(part)
        if pair is None:
            return text
        members.append(f"{_json(pair['claim'].strip())}: {pair['placeholder']}")
    return "{" + ", ".join(members) + "}"


def _unquoted(template: str) -> str:
    """Remove the quotes around placeholders. Terraform's `jsonencode` cannot write a placeholder without them."""
    return _QUOTED.sub(r"\g<placeholder>", template)


def claim_names(template: str) -> list[str]:
    """Return the names of a template's claims."""
    claims = _parsed(_PLACEHOLDER.sub(_ONLY_A_VALUE, _unquoted(template)))
    # If the whole template is one placeholder, the only key is the "" of `_ONLY_A_VALUE`.
    return [name for name in claims if name]


def filled(templates: Iterable[str], template_entity: TemplateEntity, now_ns: int) -> dict[str, Any]:
    """Return the claims of these templates for an entity.

    Raises:
        InvalidRequest: they exceed their limit.
    """
    claims: dict[str, Any] = {}
    size_bytes = 0
    for template in templates:
        pieces = []
        for piece in _filled_pieces(template, template_entity, now_ns // NANOSECONDS):
            size_bytes += len(piece.encode())
            if size_bytes > CLAIMS_BYTES_MAX:
                raise InvalidRequest(f"the claims of a token have at most {CLAIMS_BYTES_MAX >> 10} KiB")
            pieces.append(piece)
        claims |= _parsed("".join(pieces))
    # `checked_template` cannot see the names of a template that is one placeholder, such as `{{identity.entity.metadata}}`.
    return {name: value for name, value in claims.items() if name not in RESERVED}


def _filled_pieces(template: str, template_entity: TemplateEntity, now_seconds: int) -> Iterator[str]:
    """Yield the JSON of a filled template in pieces, so that the caller can stop before it grows too large."""
    text = _unquoted(template)
    position = 0
    for placeholder in _PLACEHOLDER.finditer(text):
        yield text[position : placeholder.start()]
        yield _json(_value(placeholder["name"].strip(), template_entity, now_seconds))
        position = placeholder.end()
    yield text[position:]


def standard_claims(ctx: RequestContext, issuer: str, subject: str, audience: str, ttl_seconds: int) -> dict[str, Any]:
    """Return the claims that every token has."""
    now = ctx.wall_ns // NANOSECONDS
    return {
        "iss": issuer,
        "sub": subject,
        "aud": audience,
        "iat": now,
        "exp": now + ttl_seconds,
        "namespace": ctx.view.namespace.shown_id,
    }


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()


def _parsed(text: str) -> dict[str, Any]:
    try:
        return decode_object(text.encode())
    except InvalidRequest:
        raise InvalidRequest(
            "error parsing template JSON: it must be one object, with placeholders as whole values"
        ) from None


def _value(name: str, template_entity: TemplateEntity, now_seconds: int) -> object:
    value: object = None  # It stays None if the placeholder is unknown or has an invalid duration.
    match name.split("."):
        case ["identity", "entity", "groups", "ids"]:
            value = [group.id for group in template_entity.groups()]
        case ["identity", "entity", "groups", "names"]:
            value = sorted(group.name for group in template_entity.groups())
        case ["identity", "entity", "aliases", accessor, *rest]:
            alias = next((each for each in template_entity.aliases() if each.mount_accessor == accessor), _NO_ALIAS)
            value = _attribute(alias, rest)
        case ["identity", "entity", *rest]:
            value = _attribute(template_entity.entity, rest)
        case ["time", "now"]:
            value = now_seconds
        case ["time", "now", "plus" | "minus" as sign, *rest] if rest:
            with contextlib.suppress(ValueError):
                value = now_seconds + parse_seconds(".".join(rest)) * (1 if sign == "plus" else -1)
    if value is None:
        raise InvalidRequest(f'error parsing template: unknown placeholder "{name}"')
    return value


def _attribute(record: Entity | Alias, path: list[str]) -> object:
    # `path` is the rest of a placeholder, split at its dots: ["metadata", "team"]. Return None if it names no attribute.
    match path:
        case ["id" | "name" as name]:
            return getattr(record, name)
        case ["metadata" | "custom_metadata" as name, *key] if hasattr(record, name):
            entries = getattr(record, name) or {}
            return entries.get(".".join(key), "") if key else entries
    return None
