"""Builds the OpenAPI 3.0 document and path help from the declarations of engines.

Pure. The same declarations route and validate requests, so the documentation cannot differ from the behaviour.

A *path item* is OpenAPI's description of one path, with an *operation* for each HTTP method. With thousands of mounts, the
document has 20 MB. So the path items of each engine are encoded once, and the document is joined from pieces of JSON text.

Source: the OpenAPI Specification 3.0.2; Vault's page "/sys/internal/specs/openapi".
"""

import re
import textwrap
from collections.abc import Iterable
from typing import Any, Final

import msgspec
from msgspec import Raw

from conclave.core.routing.mounts import FIXED_PATHS, is_auth_path
from conclave.sdk.engine import Declaration, Engine, Operation
from conclave.sdk.fields.bodies import escape_html
from conclave.sdk.fields.descriptions import Field, as_sent, fields_of
from conclave.sdk.names import AUTH_PREFIX, table_path_of

OPENAPI_VERSION: Final = "3.0.2"
LINE_CHARACTERS_MAX: Final = 79
_METHODS: Final = {
    Operation.READ: "get",
    Operation.CREATE: "post",
    Operation.UPDATE: "post",
    Operation.PATCH: "patch",
    Operation.DELETE: "delete",
    Operation.LIST: "get",
    Operation.SCAN: "get",
}
_PLACEHOLDER: Final = re.compile(r"\{(\w+)(?:\.\.\.)?\}")


# -- OpenAPI --


def openapi(mounts: Iterable[bytes], version: str) -> bytes:
    """Return the document, JSON text, of all paths below some mounts.

    Args:
        mounts: the result of `mount_paths` for each.
        version: of the server.
    """
    document = {
        "openapi": OPENAPI_VERSION,
        "info": {
            "title": "Conclave API",
            "description": "HTTP API that gives you full access to Conclave. All API routes are prefixed with `/v1/`.",
            "version": version,
            "license": {"name": "Apache License 2.0", "url": "https://www.apache.org/licenses/LICENSE-2.0"},
        },
        "paths": {},
        "components": {"schemas": {}},
    }
    # The mounts' text goes between the braces of the empty `paths`.
    before, opening, behind = msgspec.json.encode(document).partition(b'"paths":{')
    return b"".join((before, opening, b",".join(mounts), behind, b"\n"))


def mount_paths(prefix: str, engine: type[Engine], *, is_generic: bool = False) -> bytes:
    """Return the paths of one mount as members of the document's `paths`: the text of a JSON object without its braces.

    Args:
        prefix: where the engine is mounted ("secret/").
        engine: its class.
        is_generic: whether to show the mount's path as a parameter, as in "/{secret_mount_path}/config". This does not
            apply to mounts that cannot be moved, such as `sys/`.
    """
    if is_generic and prefix not in FIXED_PATHS:
        paths = _generic_paths(prefix, engine)
    else:
        paths = {f"/{prefix}{path}": item for path, item in _encoded_items(engine).items()}
    return escape_html(msgspec.json.encode(paths)[1:-1])


_encoded: dict[type[Engine], dict[str, dict[str, Any]]] = {}


def _encoded_items(engine: type[Engine]) -> dict[str, dict[str, Any]]:
    """Return the path items of an engine, the same for all its mounts, with all but their parameters as JSON text."""
    known = _encoded.get(engine)
    if known is None:
        items = engine_paths("", engine)
        known = {path.removeprefix("/"): _encoded_item(item) for path, item in items.items()}
        _encoded[engine] = known
    return known


def _encoded_item(item: dict[str, Any]) -> dict[str, Any]:
    """Encode the values of a path item as JSON text. The parameters stay a list, because `_generic_paths` adds one."""
    return {key: value if key == "parameters" else Raw(msgspec.json.encode(value)) for key, value in item.items()}


def _generic_paths(prefix: str, engine: type[Engine]) -> dict[str, Any]:
    """Return the path items of a mount whose path is a parameter, with the current one as its default."""
    # For "auth/my-ldap/", the name is "my-ldap", and the paths start with "/auth/{my_ldap_mount_path}/".
    fixed_start = AUTH_PREFIX if is_auth_path(prefix) else ""
    name = table_path_of(prefix).strip("/")
    parameter = f"{re.sub(r'[^A-Za-z0-9]', '_', name)}_mount_path"
    described = {
        "name": parameter,
        "in": "path",
        "required": True,
        "description": "Where the engine is mounted.",
        "schema": {"type": "string", "default": name},
    }
    return {
        f"/{fixed_start}{{{parameter}}}/{path}": {**item, "parameters": [*item.get("parameters", []), described]}
        for path, item in _encoded_items(engine).items()
    }


def engine_paths(prefix: str, engine: type[Engine]) -> dict[str, Any]:
    """Return the path items of one engine mounted at `prefix`."""
    by_path: dict[str, list[Declaration]] = {}
    for declared in engine.declarations():
        by_path.setdefault("/" + prefix + _plain(declared.pattern), []).append(declared)
    return {path: _path_item(declarations) for path, declarations in sorted(by_path.items())}


def _plain(pattern: str) -> str:
    """Return a route's pattern as OpenAPI spells it: "data/{path...}" becomes "data/{path}"."""
    return _PLACEHOLDER.sub(r"{\1}", pattern)


def _path_item(declarations: list[Declaration]) -> dict[str, Any]:
    first = declarations[0]
    item: dict[str, Any] = {"description": first.summary}
    if any(declared.sudo for declared in declarations):
        item["x-vault-sudo"] = True
    if not first.authenticated:
        item["x-vault-unauthenticated"] = True
    names = _PLACEHOLDER.findall(first.pattern)
    if names:
        item["parameters"] = [
            {"name": name, "in": "path", "required": True, "schema": {"type": "string"}} for name in names
        ]
    # Several declarations can share one HTTP method: read, list and scan are all GET. The first gives the summary and the
    # id, and a listing adds the query parameter that selects it, such as `list=true`.
    for declared in declarations:
        method = _METHODS[declared.operation]
        operation = item.get(method)
        if operation is None:
            operation = item[method] = {
                "summary": declared.summary,
                "operationId": _operation_id(declared),
                "responses": {"200": {"description": "OK"}},
            }
        if declared.operation.is_listing:
            operation.setdefault("parameters", []).append(
                {"name": declared.operation.value, "in": "query", "schema": {"type": "string", "enum": ["true"]}}
            )
        _add_fields(operation, declared)
    return item


def _operation_id(declared: Declaration) -> str:
    words = re.findall(r"[A-Za-z0-9]+", declared.pattern)
    return "-".join([declared.operation.value, *words])


def _add_fields(operation: dict[str, Any], declared: Declaration) -> None:
    if declared.fields is None:
        return
    properties = {field.name: _schema(as_sent(field)) for field in fields_of(declared.fields)}
    if _METHODS[declared.operation] in ("post", "patch"):
        required = [field.name for field in fields_of(declared.fields) if field.is_required]
        schema = {"type": "object", "properties": properties} | ({"required": required} if required else {})
        operation["requestBody"] = {"content": {"application/json": {"schema": schema}}}
        return
    operation.setdefault("parameters", []).extend(
        {"name": name, "in": "query", "description": schema.pop("description", ""), "schema": schema}
        for name, schema in properties.items()
    )


def _schema(field: Field) -> dict[str, Any]:
    schema: dict[str, Any] = {"type": field.kind}
    if field.description:
        schema["description"] = field.description
    if field.kind == "array":
        schema["items"] = {"type": field.item_kind or "string"}
    if field.is_seconds:
        schema["format"] = "seconds"
    # An empty or false default is left out, and so is "\0", which marks an omitted field in the transit engine.
    if isinstance(field.default, (str, int, bool)) and field.default not in ("", "\0") and field.default is not False:
        schema["default"] = field.default
    return schema


# -- help --


def help_text(engine: type[Engine], relative_path: str) -> str | None:
    """Return help on a path of an engine; None if it has no such path. On the mount itself: its paths."""
    if not relative_path:
        return _help_on_engine(engine)
    declarations = engine.declarations_of(relative_path)
    if not declarations:
        return None
    first = declarations[0]
    lines = [f"Request:        {relative_path}", f"Matching Route: {first.pattern}", "", first.summary, ""]
    parameters = {field.name: field for each in declarations if each.fields for field in fields_of(each.fields)}
    names = _PLACEHOLDER.findall(first.pattern)
    if parameters or names:
        lines += ["## PARAMETERS", ""]
        for name in sorted({*parameters, *names}):
            lines += _help_on_field(name, parameters.get(name))
    lines += ["## OPERATIONS", ""]
    lines += [f"    {each.operation.value}{_conditions(each)}: {each.summary}" for each in declarations]
    return "\n".join(lines) + "\n"


def _help_on_engine(engine: type[Engine]) -> str:
    lines = [
        "## DESCRIPTION",
        "",
        *textwrap.wrap(_description(engine), LINE_CHARACTERS_MAX),
        "",
        "## PATHS",
        "",
    ]
    summaries: dict[str, str] = {}
    for declared in engine.declarations():
        summaries.setdefault(declared.pattern, declared.summary)
    for pattern, summary in sorted(summaries.items()):
        lines += [f"    {_plain(pattern) or '(the mount itself)'}", f"        {summary}", ""]
    return "\n".join(lines)


def _description(engine: type[Engine]) -> str:
    """Return an engine's docstring without the sections for developers."""
    text = re.split(r"^\s*(?:Args|Attributes|Raises):$", engine.__doc__ or "", maxsplit=1, flags=re.MULTILINE)[0]
    return " ".join(text.split())


def _help_on_field(name: str, field: Field | None) -> list[str]:
    if field is None:
        return [f"    {name} (string)", "", "        A part of the path.", ""]
    kind = "duration" if field.is_seconds else as_sent(field).kind
    description = textwrap.wrap(field.description, LINE_CHARACTERS_MAX - 8)
    return [f"    {name} ({kind})", "", *(f"        {line}" for line in description), ""]


def _conditions(declared: Declaration) -> str:
    conditions = []
    if not declared.authenticated:
        conditions.append("no token")
    if declared.sudo:
        conditions.append("sudo")
    return f" ({', '.join(conditions)})" if conditions else ""
