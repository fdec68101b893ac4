"""The commands `plugin …`, which read the server's plugin catalog and reload plugins.

The server may also be Vault or OpenBao. Conclave's catalog lists its built-in engines, auth methods and database drivers.
"""

from typing import Any, Final

from conclave.cli.command import FORMAT, OUTPUT_FLAGS, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import field_of, show_document, show_field, show_rows
from conclave.cli.table import rows_of, table
from conclave.client.errors import EXIT_OK, Missing, UsageError
from conclave.client.responses import secret_of
from conclave.formats.documents.json_text import cell

_TYPES: Final = ("auth", "database", "secret")
_RUNTIME_COLUMNS: Final = {
    "Name": "name",
    "Type": "type",
    "OCI Runtime": "oci_runtime",
    "Parent Cgroup": "cgroup_parent",
    "CPU Nanos": "cpu_nanos",
    "Memory Bytes": "memory_bytes",
}


@command(
    "plugin list [options] [TYPE]",
    FORMAT,
    Flag("detailed", "Also print whether each plugin runs in a container, and is deprecated.", Kind.BOOLEAN),
    arguments=(0, 1),
)
def list_plugins(call: Call) -> int:
    """List the available plugins, or those of one type: auth, database or secret.

    $ conclave plugin list database
    """
    is_detailed = call.flags.boolean("detailed")
    types = [_type(call.argument(0))] if call.arguments else list(_TYPES)
    with doing("Error listing available plugins"):
        data = call.client.fetch("GET", "sys/plugins/catalog").get("data") or {}
    details = [each for each in data.get("detailed") or [] if each.get("type") in types]
    names_by_type = {name: data.get(name) or [] for name in types}
    if show_document(call, names_by_type | {"details": details}):  # It has printed JSON or YAML, so no table follows.
        return EXIT_OK
    columns = {"Name": "name", "Type": "type", "Version": "version"}
    if is_detailed:
        columns |= {"Container": "container", "Deprecation Status": "deprecation_status"}
    elif call.arguments:  # All rows have the requested type.
        del columns["Type"]
    _show_table(call, columns, [each | {"container": bool(each.get("oci_image"))} for each in details])
    return EXIT_OK


@command("plugin info [options] TYPE NAME", *OUTPUT_FLAGS, Flag("version", "The plugin's version."), arguments=(2, 2))
def info(call: Call) -> int:
    """Describe a plugin.

    $ conclave plugin info database postgresql-database-plugin
    """
    version = call.flags.text("version")
    field = call.flags.text("field")
    path = f"sys/plugins/catalog/{_type(call.argument(0))}/{call.path_argument(1)}"
    with doing(f"Error reading plugin named {call.argument(1)}"):
        response = call.client.fetch("GET", path, params={"version": version} if version else None)
    if field:
        return show_field(call, field_of(secret_of(response), field), missing=f'Field "{field}" not present in secret')
    data = response.get("data") or {}
    if show_document(call, data):
        return EXIT_OK
    return show_rows(call, rows_of(data))


@command(
    "plugin reload [options]",
    Flag("plugin", "The name of the plugin whose mounts are reloaded."),
    Flag("mounts", "The paths of mounts to reload instead, separated by commas. Can be repeated.", Kind.STRINGS),
    Flag("type", "With -plugin: auth, database or secret; by default, all with that name."),
    Flag("scope", "global, or empty; with Conclave, both have the same effect."),
)
def reload(call: Call) -> int:
    """Reload the mounts of a plugin: their connections to external systems are opened again.

    $ conclave plugin reload -plugin=database
    """
    plugin, kind, scope = (call.flags.text(name) for name in ("plugin", "type", "scope"))
    mounts = [path.strip() for text in call.flags.strings("mounts") for path in text.split(",") if path.strip()]
    if (plugin and mounts) or not (plugin or mounts):
        raise UsageError("Give exactly one of -plugin and -mounts")
    if kind and mounts:
        raise UsageError("-type cannot be combined with -mounts")
    if scope not in ("", "global"):
        raise UsageError(f'Invalid reload scope "{scope}": use global, or omit it')
    body: dict[str, Any] = {"scope": scope} if scope else {}
    if kind:
        path = f"sys/plugins/reload/{_type(kind)}/{plugin}"
    else:
        path = "sys/plugins/reload/backend"
        body |= {"plugin": plugin} if plugin else {"mounts": mounts}
    with doing("Error reloading plugin/mounts"):
        reload_id = (call.client.fetch("PUT", path, body).get("data") or {}).get("reload_id")
    what = f"plugin: {plugin}" if plugin else f"mounts: {cell(mounts)}"
    call.out(f"Success! Reloading {what}, reload_id: {reload_id}" if scope else f"Success! Reloaded {what}")
    return EXIT_OK


@command("plugin runtime list [options]", FORMAT, Flag("type", "Only runtimes of this type: container."))
def list_runtimes(call: Call) -> int:
    """List the runtimes of external plugins; Conclave has none."""
    kind = call.flags.text("type")
    with doing("Error listing available plugin runtimes"):
        try:
            data = call.client.fetch("GET", "sys/plugins/runtimes/catalog").get("data") or {}
        except Missing as error:
            if error.messages:  # A 404 without a message only means that the list is empty.
                raise
            data = {}
    runtimes = [each for each in data.get("runtimes") or [] if not kind or each.get("type") == kind]
    if not show_document(call, {"runtimes": runtimes}):
        _show_table(call, _RUNTIME_COLUMNS, runtimes)
    return EXIT_OK


def _type(text: str) -> str:
    if text.strip() not in _TYPES:
        raise UsageError(f'"{text}" is not a type of plugins: use {", ".join(_TYPES)}')
    return text.strip()


def _show_table(call: Call, columns: dict[str, str], entries: list[dict[str, Any]]) -> None:
    """Print a row for each entry. `columns` maps each heading to the key of its value in an entry."""
    rows = [[cell(each.get(key, "")) for key in columns.values()] for each in entries]
    call.out(table(list(columns), rows))
