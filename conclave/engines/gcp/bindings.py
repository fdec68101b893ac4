"""Bindings: the roles that a service account gets on resources, written as HCL or JSON, also in Base64. Pure.

resource "//cloudresourcemanager.googleapis.com/projects/shop" { roles = ["roles/viewer"] }
{"resource": {"buckets/images": {"roles": ["roles/storage.objectViewer"]}}}
"""

import json
import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from conclave.engines.gcp.resources import Resource, read_resource
from conclave.sdk import InvalidRequest
from conclave.sdk.formats import base64_text, clean_value, decode_text, hcl, one_word

type Bindings = dict[str, list[str]]
"""Sorted roles, by the name of the resource as it was written."""

TEXT_CHARACTERS_MAX: Final = 128 * 1024
RESOURCES_MAX: Final = 128
ROLES_MAX: Final = 128
"""For each resource."""
_ROLE: Final = re.compile(r"((projects|organizations)/[\w.:-]{1,128}/)?roles/[\w.-]{1,128}", re.ASCII)


def read_bindings(text: str) -> Bindings:
    """Parse bindings, or raise `InvalidRequest`. It must not run on the event loop."""
    if len(text) > TEXT_CHARACTERS_MAX:
        raise InvalidRequest(f"bindings have at most {TEXT_CHARACTERS_MAX} characters")
    with suppress(ValueError):  # A text that is not Base64 is parsed as it is.
        text = decode_text(base64_text.decode(one_word(text)), "bindings")
    found: dict[str, set[str]] = {}
    try:
        for block in _blocks(clean_value(text)):
            name = block.labels[0]  # resource "NAME" { … }
            found.setdefault(name, set()).update(_roles(block.value))
    except hcl.HclError as error:
        raise InvalidRequest(f"unable to parse bindings: {error}") from None
    if len(found) > RESOURCES_MAX or any(len(roles) > ROLES_MAX for roles in found.values()):
        raise InvalidRequest(f"bindings have at most {RESOURCES_MAX} resources, each with {ROLES_MAX} roles")
    for name in found:
        read_resource(name)  # It raises `InvalidRequest` for an invalid name.
    return {name: sorted(roles) for name, roles in sorted(found.items())}


def _blocks(text: str) -> list[hcl.Item]:
    body = hcl.parse(text, tokens_max=hcl.CLIENT_TOKENS_MAX).body
    for item in body.items:
        if item.key != "resource":
            raise hcl.HclError(f'invalid item "{item.key[:64]}", expected "resource"', item.line)
    return body.blocks("resource")


def _roles(block: hcl.Object) -> Iterable[str]:
    for item in block.items:
        if item.key != "roles" or not isinstance(item.value, list):
            raise hcl.HclError('a resource has only the list "roles"', item.line)
        for role in item.value:
            if not isinstance(role, str) or not _ROLE.fullmatch(role):
                forms = '"roles/X", "projects/X/roles/Y" or "organizations/X/roles/Y"'
                raise hcl.HclError(f'invalid role "{str(role)[:200]}": it must be {forms}', item.line)
            yield role


def as_text(bindings: Bindings) -> str:
    """Return bindings as HCL."""
    return "\n".join(
        f"resource {json.dumps(name)} {{\n  roles = {json.dumps(roles)}\n}}" for name, roles in bindings.items()
    )


def by_resource(bindings: Bindings) -> dict[Resource, set[str]]:
    """Return the roles of each resource that has any, however its name is spelt."""
    found: dict[Resource, set[str]] = {}
    for name, roles in bindings.items():
        if roles:
            found.setdefault(read_resource(name), set()).update(roles)
    return found


def without(bindings: Bindings, kept: dict[Resource, set[str]]) -> Bindings:
    """Return the bindings without the roles that `kept`, a result of `by_resource`, has on the same resources."""
    remaining = {name: sorted(set(roles) - kept.get(read_resource(name), set())) for name, roles in bindings.items()}
    return {name: roles for name, roles in remaining.items() if roles}


def among(bindings: Bindings, others: dict[Resource, set[str]]) -> Bindings:
    """Return the bindings with only the roles that `others`, a result of `by_resource`, has on the same resources."""
    not_in_others = without(bindings, others)
    return without(bindings, by_resource(not_in_others))
