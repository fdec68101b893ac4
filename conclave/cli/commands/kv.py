"""Secrets of the key/value engine: put, get, patch, list, delete, undelete, destroy, rollback.

Each command first resolves its argument to a *place*: the mount, the key, and whether the engine has versions
(`cli/kv_paths.py`). A versioned engine has several *families* of API paths for one key, such as `secret/data/app` and
`secret/undelete/app`.

The API reports success even if a deletion finds no secret or version. So `matching` (`kv_matches.py`) checks that with
further requests. These would spend the uses of a token with a use limit, so `with_uses` asks the server whether the token
has one.

*Advice* is text beyond Vault's messages, such as "did you mean…". Scripts get it only if they ask (`Call.wants_advice`).
"""

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from conclave.cli.command import ANY_NUMBER, FIELD, FORMAT, OUTPUT_FLAGS, Call, command, doing
from conclave.cli.commands.kv_trees import TREE_FLAGS, delete_tree, is_tree_deletion, undelete_tree
from conclave.cli.flags import Flag, Kind
from conclave.cli.kv_paths import (
    MOUNT,
    KvPath,
    check_engine,
    kv_path,
    nothing_at,
    read_resolved,
    version_numbers,
    versioned,
)
from conclave.cli.output import (
    change,
    field_of,
    show_document,
    show_field,
    show_names,
    show_secret,
    show_warnings,
    show_written,
)
from conclave.cli.table import data_width, heading, key_value_table, rows_of
from conclave.cli.values import parse_data
from conclave.client.errors import EXIT_OK, Missing, Rejected, ServerError, UsageError
from conclave.client.responses import Secret, json_object, secret_of
lazy from conclave.cli.commands.kv_matches import matching, missing_advice
lazy from conclave.cli.hints.absence import probed

_VERSIONS: Final = Flag("versions", "The versions, separated by commas.", Kind.STRINGS)


@command(
    "kv put [options] KEY [DATA...]",
    *OUTPUT_FLAGS,
    MOUNT,
    Flag("cas", "Write only if this is the newest version; 0: only if there is none.", Kind.INTEGER, -1),
    arguments=(1, ANY_NUMBER),
)
def put(call: Call) -> int:
    """Write a secret; a versioned engine keeps the previous versions.

    $ conclave kv put -mount=secret app user=bob password=@password.txt
    $ echo '{"user": "bob"}' | conclave kv put -mount=secret app -
    """
    data = parse_data(call.arguments[1:], call.stdin, call.warn)
    if not data:
        raise UsageError("Must supply data")
    place = kv_path(call, is_change=True)
    options = {"cas": call.flags.integer("cas")} if call.flags.integer("cas") >= 0 else {}
    with doing(f"Error writing data to {place.api_path()}"):
        body = {"data": data, "options": options} if place.is_versioned else data
        secret = call.client.write(place.api_path(), body)
    return show_version(call, secret, place)


def show_version(call: Call, secret: Secret | None, place: KvPath) -> int:
    """Print the metadata of a written version."""
    if secret is not None and call.format == "table" and not call.flags.text("field") and isinstance(secret.data, dict):
        call.out(path_heading("Secret Path", place.api_path()))
        call.out(section("Metadata", secret.data))
        show_warnings(call, secret.warnings)
        return EXIT_OK
    return show_written(call, secret, f"Success! Data written to: {place.api_path()}")


def path_heading(title: str, path: str) -> str:
    """Return a path with a heading, and an empty line."""
    return f"{heading(title, len(path))}\n{path}\n"


def section(title: str, data: Mapping[str, Any]) -> str:
    """Return a table with a heading."""
    return f"{heading(title, data_width(list(data)))}\n{key_value_table(rows_of(data))}"


@command(
    "kv get [options] KEY",
    *OUTPUT_FLAGS,
    MOUNT,
    Flag("version", "The version to read instead of the newest.", Kind.INTEGER),
    arguments=(1, 1),
)
def get(call: Call) -> int:
    """Read a secret.

    $ conclave kv get -mount=secret app
    $ conclave kv get -mount=secret -field=user app
    """
    place, secret = _read(call)
    if secret.wrap_info is not None:
        return show_secret(call, secret)
    if call.flags.text("field"):
        show_warnings(call, secret.warnings)
        return _show_kv_field(call, secret, place)
    if show_document(call, secret.document()):
        return EXIT_OK
    show_warnings(call, secret.warnings)
    return _show_tables(call, secret, place)


def _read(call: Call) -> tuple[KvPath, Secret]:
    """Read the argument's secret. A deleted version has only metadata."""
    version = call.flags.integer("version")
    tried: list[KvPath] = []

    def read(place: KvPath) -> tuple[KvPath, Secret]:
        check_engine(call, place)
        tried.append(place)
        return place, _read_version(call, place, version)

    try:
        return read_resolved(
            call.client, call.argument(0), call.warn, read, mount=call.flags.text("mount"), version=version
        )
    except Missing:
        # `read_resolved` may try a second spelling of the path. The error names the first one.
        first = tried[0]
        raise nothing_at(first.api_path() + advice_at(call, first)) from None


def _read_version(call: Call, place: KvPath, version: int) -> Secret:
    """Read one version of a secret; 0 means the newest."""
    params = {"version": str(version)} if version and place.is_versioned else None
    try:
        with doing(f"Error reading {place.api_path()}"):
            response = call.client.fetch("GET", place.api_path(), params=params)
    except Missing as error:
        # A deleted or destroyed version has the status 404, too, but its response has the metadata.
        response = json_object(error.body)
        data = response.get("data")
        if not data and not response.get("warnings"):
            raise
        if call.wants_advice and data and data.get("metadata"):
            call.warn(_deletion_notice(data["metadata"], version))
    if not response:
        raise nothing_at(place.api_path())
    return secret_of(response)


def _deletion_notice(metadata: Mapping[str, Any], asked_version: int) -> str:
    number = metadata.get("version")
    if metadata.get("destroyed"):
        return f"Version {number} is destroyed."
    undo = f"conclave kv undelete -versions={asked_version}" if asked_version else "conclave kv undelete"
    return f"Version {number} is deleted; `{undo}` restores it."


def advice_at(call: Call, place: KvPath) -> str:
    """Return a line of advice for a secret that is not found, or "". This may send requests for listings and metadata."""
    return probed(call, partial(missing_advice, place, call.flags.integer("version")))


def _show_kv_field(call: Call, secret: Secret, place: KvPath) -> int:
    name = call.flags.text("field")
    data = secret.data if isinstance(secret.data, dict) else {}
    if not place.is_versioned:
        return show_field(call, data.get(name), missing=f'Field "{name}" not present in secret', names=data)
    fields = data.get("data")
    if fields is None:
        raise ServerError(f"No data found at {place.api_path()}")
    wants_all_fields = name == "data" and "data" not in fields
    value = fields if wants_all_fields else fields.get(name)
    return show_field(call, value, missing=f'Field "{name}" not present in map', names=fields)


def _show_tables(call: Call, secret: Secret, place: KvPath) -> int:
    data = secret.data if isinstance(secret.data, dict) else {}
    if not place.is_versioned:
        call.out(section("Data", data))
        return EXIT_OK
    call.out(path_heading("Secret Path", place.api_path()))
    if isinstance(data.get("metadata"), dict):
        call.out(section("Metadata", data["metadata"]) + "\n")
    if isinstance(data.get("data"), dict):
        call.out(section("Data", data["data"]))
    return EXIT_OK


@command(
    "kv patch [options] KEY [DATA...]",
    *OUTPUT_FLAGS,
    MOUNT,
    Flag("cas", "Write only if this is the newest version.", Kind.INTEGER),
    Flag("method", '"patch" merges on the server; "rw" reads and writes back.'),
    Flag("remove-data", "A field to remove. Can be repeated.", Kind.STRINGS),
    arguments=(1, ANY_NUMBER),
)
def patch(call: Call) -> int:
    """Change some fields of a secret and keep the others.

    $ conclave kv patch -mount=secret app password=new
    """
    data = parse_data(call.arguments[1:], call.stdin, call.warn)
    for name in call.flags.strings("remove-data"):
        data[name] = None
    if not data:
        raise UsageError("Must supply data")
    method = call.flags.text("method")
    if method not in ("", "patch", "rw"):
        raise UsageError(f'the method "{method}" is neither "patch" nor "rw"')
    place = versioned(call, is_change=True)
    try:
        secret = _merge_in_client(call, place, data) if method == "rw" else _merge_on_server(call, place, data)
    except Missing as error:
        if call.wants_advice:
            error.args = (f"{str(error).rstrip()}\n\n{place.shown} is missing or deleted.{advice_at(call, place)}",)
        raise
    return show_version(call, secret, place)


def _merge_on_server(call: Call, place: KvPath, data: dict[str, Any]) -> Secret | None:
    """Let the server merge the fields into the secret. If it refuses, merge in the client, unless -method is "patch"."""
    options = {"cas": call.flags.integer("cas")} if call.flags.is_given("cas") else {}
    try:
        with doing(f"Error writing data to {place.api_path()}"):
            return call.client.patch(place.api_path(), {"data": data, "options": options})
    except Rejected as error:
        # Older servers, and policies without the capability "patch", still allow a read followed by a write.
        if error.received_status not in (403, 405) or call.flags.text("method") == "patch":
            raise
    return _merge_in_client(call, place, data)


def _merge_in_client(call: Call, place: KvPath, data: dict[str, Any]) -> Secret | None:
    """Read the secret, merge the fields into it, and write it back. A field with the value None is removed."""
    path = place.api_path()
    with doing(f"Error doing pre-read at {path}"):
        # The command needs this response itself, so the user's options must not hide it: `show` would print the request
        # instead of sending it, and `wrap_ttl` would wrap the response. `undelete` and `rollback` read in the same way.
        before = call.client.replaced(show="", wrap_ttl="").needing_results().read(path)
    content = before.data if before is not None and isinstance(before.data, dict) else {}
    if not isinstance(content.get("data"), dict):
        raise nothing_at(path)
    merged = dict(content["data"])
    for name, value in data.items():
        if value is None:
            merged.pop(name, None)
        else:
            merged[name] = value
    # With the version that was read as `cas`, the write fails if somebody else has written in between.
    version = call.flags.integer("cas") if call.flags.is_given("cas") else content["metadata"]["version"]
    with doing(f"Error writing data to {path}"):
        return call.client.write(path, {"data": merged, "options": {"cas": version}})


@command("kv list [options] PATH", FORMAT, MOUNT, arguments=(0, 1))
def list_names(call: Call) -> int:
    """List the names of secrets; directories end in a slash.

    $ conclave kv list -mount=secret team/
    """
    return _list(call, "list")


@command("kv scan [options] PATH", FORMAT, MOUNT, arguments=(0, 1))
def scan(call: Call) -> int:
    """List the names of secrets, including those in directories.

    $ conclave kv scan -mount=secret team/
    """
    return _list(call, "scan")


def _list(call: Call, verb: str) -> int:
    if not call.arguments and not call.flags.text("mount"):
        raise UsageError("Not enough arguments (expected 1, got 0)")
    place = kv_path(call, is_tree=True)
    path = place.api_path("metadata")
    with doing(f"Error listing {path}"):
        secret = call.client.list_names(path, verb=verb)
    if secret is None and call.format == "table":
        raise nothing_at(path + advice_at(call, place))
    return show_names(call, secret, path)


@command("kv delete [options] KEY", FIELD, FORMAT, MOUNT, _VERSIONS, *TREE_FLAGS, arguments=(1, 1))
def delete(call: Call) -> int:
    """Delete the newest version of a secret, or some versions; `undelete` restores them.

    $ conclave kv delete -mount=secret -versions=3,4 app
    $ conclave kv delete -recursive secret/shop
    """
    if is_tree_deletion(call):
        return delete_tree(call, is_permanent=False)
    place = kv_path(call, is_change=True, with_uses=True)
    numbers = version_numbers(call)
    path = place.api_path()
    with doing(f"Error deleting {path}"), matching(call, place, "delete", numbers):
        if numbers:
            body = {"versions": numbers}
            secret = call.client.write(place.api_path("delete"), body)
        else:
            secret = call.client.delete(path)
    return show_written(call, secret, f"Success! Data deleted (if it existed) at: {path}")


@command(
    "kv undelete [options] KEY",
    FORMAT,
    MOUNT,
    _VERSIONS,
    *TREE_FLAGS,
    Flag("since", 'Only deletions since this time: 10m, "2 days ago" or RFC 3339. For a tree, 1h by default.'),
    arguments=(1, 1),
)
def undelete(call: Call) -> int:
    """Restore the newest version of a secret, or some versions.

    $ conclave kv undelete -mount=secret -versions=3 app
    $ conclave kv undelete -recursive -since=10m secret/shop
    """
    if is_tree_deletion(call) or call.flags.is_given("since"):
        return undelete_tree(call)
    return _change_versions(call, "undelete")


@command("kv destroy [options] KEY", FORMAT, MOUNT, _VERSIONS, arguments=(1, 1))
def destroy(call: Call) -> int:
    """Destroy the data of versions permanently.

    $ conclave kv destroy -mount=secret -versions=1,2 app
    """
    return _change_versions(call, "destroy")


def _change_versions(call: Call, family: str) -> int:
    """Run "undelete" or "destroy", the `family`, on the versions in -versions. Only "undelete" defaults to the newest."""
    numbers = version_numbers(call)
    if not numbers and family == "destroy":
        raise UsageError(f"No versions provided: use -versions to select the versions to {family}")
    place = versioned(call, is_change=True, with_uses=True)
    numbers = numbers or [_newest_deleted(call, place)]
    path = place.api_path(family)
    with doing(f"Error writing data to {path}"), matching(call, place, family, numbers):
        secret = call.client.write(path, {"versions": numbers})
    return show_written(call, secret, f"Success! Data written to: {path}")


def _newest_deleted(call: Call, place: KvPath) -> str:
    """Return the number of the newest version; raise `ServerError` unless that version is deleted and can be restored."""
    path = place.api_path("metadata")
    with doing(f"Error reading {path}, which is needed without -versions"):
        found = call.client.replaced(show="", wrap_ttl="").needing_results().read(path)
    if found is None or not found.data:
        raise nothing_at(path + advice_at(call, place))
    number = str(found.data["current_version"])
    about = (found.data["versions"] or {}).get(number, {})
    if about.get("destroyed") or not about.get("deletion_time"):
        state = "destroyed" if about.get("destroyed") else "not deleted"
        raise ServerError(
            f"Nothing matched. The newest version of {place.shown} is {state}; name others with -versions."
        )
    return number


@command(
    "kv rollback [options] KEY",
    FORMAT,
    MOUNT,
    Flag("version", "The version to restore as the newest.", Kind.INTEGER),
    arguments=(1, 1),
)
def rollback(call: Call) -> int:
    """Write the data of an older version as a new version.

    $ conclave kv rollback -mount=secret -version=2 app
    """
    wanted = call.flags.integer("version")
    if wanted <= 0:
        raise UsageError(f"Invalid version number {wanted}, must be greater than 0")
    path = versioned(call, is_change=True).api_path()
    client = call.client.replaced(show="", wrap_ttl="").needing_results()
    with doing(f"Error doing pre-read at {path}"):
        newest = client.read(path)
        old = client.read(path, {"version": str(wanted)})
    if newest is None or old is None:
        raise nothing_at(path)
    metadata = field_of(newest, "metadata") or {}
    data = field_of(old, "data")
    if data is None:
        raise ServerError(f"The version {wanted} at {path} is deleted or destroyed; undelete it first")
    with doing(f"Error writing data to {path}"):
        secret = call.client.write(path, {"data": data, "options": {"cas": metadata.get("version")}})
    return show_written(call, secret, f"Success! Data written to: {path}")


@command("kv enable-versioning [options] PATH", FORMAT, arguments=(1, 1))
def enable_versioning(call: Call) -> int:
    """Convert an unversioned key/value engine into a versioned one.

    $ conclave kv enable-versioning kv/
    """
    path = call.path_argument()
    with doing(f"Error tuning secrets engine {path}/"):
        change(call, "POST", f"sys/mounts/{path}/tune", {"options": {"version": "2"}})
    call.out(f"Success! Tuned the secrets engine at: {path}/")
    return EXIT_OK
