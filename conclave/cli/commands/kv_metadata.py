"""Metadata of secrets in a versioned key/value engine: `kv metadata get, put, patch, delete`."""

from typing import Any, Final

from conclave.cli.command import FORMAT, Call, command, doing
from conclave.cli.commands.kv import advice_at, path_heading, section
from conclave.cli.commands.kv_matches import matching
from conclave.cli.commands.kv_trees import TREE_FLAGS, delete_tree, is_tree_deletion
from conclave.cli.flags import Flag, Kind, Values
from conclave.cli.kv_paths import MOUNT, nothing_at, versioned
from conclave.cli.output import show_document, show_written
from conclave.client.errors import EXIT_OK, ServerError
from conclave.formats.documents.json_text import compact_json
from conclave.formats.durations import format_duration_ns

_SETTINGS: Final = (
    Flag("cas-required", "Require -cas for every write.", Kind.BOOLEAN),
    Flag("custom-metadata", "A custom metadata entry, as name=value. Can be repeated.", Kind.PAIRS),
    Flag("delete-version-after", "Time after which versions are deleted.", Kind.DURATION),
    Flag("expire-time", 'When the value stops working, for reports: 2027-03-01, or RFC 3339; "" removes it.'),
    Flag("max-versions", "Number of versions to keep; 0: the engine's setting.", Kind.INTEGER),
    Flag("owner", 'The person or team that looks after the secret, for reports; "" removes it.'),
    Flag(
        "rotation-period",
        "Age at which generated fields rotate, or `report` calls the secret overdue; 0: never.",
        Kind.DURATION,
    ),
)
_REMOVE: Final = Flag("remove-custom-metadata", "A custom metadata entry to remove. Can be repeated.", Kind.STRINGS)


@command("kv metadata get [options] KEY", FORMAT, MOUNT, arguments=(1, 1))
def get(call: Call) -> int:
    """Print the settings and the versions of a secret.

    $ conclave kv metadata get -mount=secret app
    """
    place = versioned(call)
    path = place.api_path("metadata")
    with doing(f"Error reading {path}"):
        secret = call.client.read(path)
    if secret is None:
        raise nothing_at(path + advice_at(call, place))
    if show_document(call, secret.document()):  # It has printed JSON or YAML; the rest prints the tables.
        return EXIT_OK
    if not isinstance(secret.data, dict):
        raise ServerError(f"The response for {path} holds no metadata")
    versions = secret.data.get("versions") or {}
    call.out(path_heading("Metadata Path", path))
    call.out(section("Metadata", {name: value for name, value in secret.data.items() if name != "versions"}))
    for number in sorted(versions, key=int):
        rows = {name: compact_json(each) if isinstance(each, dict) else each for name, each in versions[number].items()}
        call.out("\n" + section(f"Version {number}", rows))
    return EXIT_OK


@command("kv metadata put [options] KEY", FORMAT, MOUNT, *_SETTINGS, arguments=(1, 1))
def put(call: Call) -> int:
    """Set the metadata of a secret, even before its first version exists.

    $ conclave kv metadata put -mount=secret -max-versions=5 -owner=ops -rotation-period=90d app
    """
    path = versioned(call, is_change=True).api_path("metadata")
    with doing(f"Error writing data to {path}"):
        secret = call.client.write(path, settings_body(call.flags))
    return show_written(call, secret, f"Success! Data written to: {path}")


@command("kv metadata patch [options] KEY", FORMAT, MOUNT, *_SETTINGS, _REMOVE, arguments=(1, 1))
def patch(call: Call) -> int:
    """Change some metadata of a secret and keep the rest.

    $ conclave kv metadata patch -mount=secret -custom-metadata=team=blue app
    """
    path = versioned(call, is_change=True).api_path("metadata")
    with doing(f"Error writing data to {path}"):
        secret = call.client.patch(path, settings_body(call.flags))
    return show_written(call, secret, f"Success! Data written to: {path}")


def settings_body(flags: Values) -> dict[str, Any]:
    """Return the request for these flags; unset ones are left out."""
    body: dict[str, Any] = {}
    if flags.is_given("cas-required"):
        body["cas_required"] = flags.boolean("cas-required")
    if flags.is_given("delete-version-after"):
        body["delete_version_after"] = format_duration_ns(flags.integer("delete-version-after"))
    if flags.is_given("max-versions"):
        body["max_versions"] = flags.integer("max-versions")
    for name in filter(flags.is_given, ("expire-time", "owner")):
        body[name.replace("-", "_")] = flags.text(name)
    if flags.is_given("rotation-period"):
        body["rotation_period"] = format_duration_ns(flags.integer("rotation-period"))
    # Only `patch` has this flag. In a patch, null removes an entry.
    removed = dict.fromkeys(flags.strings("remove-custom-metadata"), None)
    if flags.pairs("custom-metadata") or removed:
        body["custom_metadata"] = {**flags.pairs("custom-metadata"), **removed}
    return body


@command("kv metadata delete [options] KEY", MOUNT, *TREE_FLAGS, arguments=(1, 1))
def delete(call: Call) -> int:
    """Delete a secret and all its versions.

    $ conclave kv metadata delete -mount=secret app
    $ conclave kv metadata delete -recursive secret/shop
    """
    if is_tree_deletion(call):
        return delete_tree(call, is_permanent=True)
    # The API reports success even for a secret that does not exist, so `matching` checks with further requests, and warns.
    # These would spend the uses of a token with a use limit; `with_uses` asks the server whether the token has one.
    place = versioned(call, is_change=True, with_uses=True)
    path = place.api_path("metadata")
    with doing(f"Error deleting {path}"), matching(call, place, family="metadata"):
        secret = call.client.delete(path)
    return show_written(call, secret, f"Success! Data deleted (if it existed) at: {path}")
