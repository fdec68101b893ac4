"""Values that the server generates: `kv generate` and `kv rotate`. Neither gets or prints a value.

A secret's metadata has the map `generate`. It names the *generated* fields, each with its password policy; "" is the default
policy. A *rotation* writes a new version of the secret, with new random values in those fields. `kv generate` changes the
map, and then rotates the fields that it was given.
"""

from collections.abc import Sequence
from typing import Any, Final

from conclave.cli.command import ANY_NUMBER, OUTPUT_FLAGS, Call, command, doing
from conclave.cli.commands.kv import show_version
from conclave.cli.flags import Flag, Kind
from conclave.cli.kv_paths import MOUNT, KvPath, versioned
from conclave.cli.output import show_written
from conclave.client.errors import ServerError, UsageError
from conclave.formats.durations import format_duration_ns
from conclave.formats.text import printable

_CAS: Final = Flag("cas", "Write only if this is the newest version; 0: only if there is none.", Kind.INTEGER)


@command(
    "kv generate [options] KEY [FIELD[=POLICY]...]",
    *OUTPUT_FLAGS,
    MOUNT,
    _CAS,
    Flag("remove", "A field that is no longer generated; it keeps its value. Can be repeated.", Kind.STRINGS),
    Flag("rotation-period", "How often all generated fields get new values; 0: only on request.", Kind.DURATION),
    arguments=(1, ANY_NUMBER),
)
def generate(call: Call) -> int:
    """Give fields of a secret random values, now and at each rotation.

    POLICY names a password policy. Other fields are kept. This changes no password in another system.

    $ conclave kv generate -mount=secret -rotation-period=30d app session_key pin=digits
    """
    added = {key: policy for key, _, policy in (each.partition("=") for each in call.arguments[1:])}
    removed = call.flags.strings("remove")
    has_period = call.flags.is_given("rotation-period")
    place = _secret_to_change(call)
    path = place.api_path("metadata")
    stored = _stored_metadata(call, path)
    body = {
        "generate": _generated_fields(call, stored.get("generate", {}), added, removed),
        "metadata_cas": stored.get("current_metadata_version", 0),
    }
    if has_period:
        body["rotation_period"] = format_duration_ns(call.flags.integer("rotation-period"))
    if added:
        _check_cas(call, stored)
    with doing(f"Error writing data to {path}"):
        written = call.client.write(path, body)
    period = stored.get("rotation_period")
    # A secret may have a period before it has generated fields. That period now starts to rotate them automatically.
    if period and not has_period and "generate" not in stored:
        call.warn(
            f"These fields will rotate every {period}, the secret's rotation_period; -rotation-period changes that."
        )
    is_wrapped = bool(written and written.wrap_info)  # The write may then still wait for an approval.
    # The metadata only declares the generated fields. A second request, the rotation, writes their values.
    if added and not is_wrapped:
        return _rotate(call, place, list(added), "The metadata is saved, but the fields have no new values")
    if added:
        call.warn("Once this request has run, `conclave kv rotate` writes the values.")
    return show_written(call, written, f"Success! Data written to: {path}")


def _stored_metadata(call: Call, path: str) -> dict[str, Any]:
    """Return a secret's metadata, which is empty for a new secret.

    Raises:
        ServerError: the server cannot generate values.
    """
    with doing(f"Error reading {path}"):
        # The command needs these responses itself. So the reads are sent even with -output-curl-string or -output-policy
        # (`show`), and are never wrapped.
        reader = call.client.replaced(show="", wrap_ttl="").needing_results()
        found = reader.read(path)
        described = reader.fetch("GET", path, params={"help": "1"}).get("help") or ""
    # The path's help lists each field as "NAME (TYPE)". An older server would ignore `generate`, but store the other fields.
    if " generate (" not in described:
        raise ServerError("Nothing is changed: this server is too old to generate values; upgrade it")
    return (found and found.data) or {}


def _generated_fields(
    call: Call, before: dict[str, str], added: dict[str, str], removed: Sequence[str]
) -> dict[str, str]:
    """Return the fields that are generated after the command, each with its password policy.

    Raises:
        UsageError: the command changes nothing, or cannot remove a field.
    """
    fields = dict(before)
    changes_period = call.flags.is_given("rotation-period") and bool(fields)
    if not (added or removed or changes_period):
        raise UsageError("Name at least one field to generate")
    for key in removed:
        if key not in fields or key in added:
            raise UsageError(f'Cannot remove "{printable(key)}": it is not generated, or is also an argument')
    for key, policy in added.items():
        # The argument "pin" keeps the policy of a field that is generated already, whereas "pin=" sets the default policy.
        keeps_policy = key in fields and key in call.arguments[1:]
        if not keeps_policy:
            fields[key] = policy
    return {key: policy for key, policy in fields.items() if key not in removed}


def _check_cas(call: Call, stored: dict[str, Any]) -> None:
    """Raise `ServerError` before the metadata changes, if check-and-set would then refuse the new values."""
    if call.flags.is_given("cas"):
        is_refused = call.flags.integer("cas") != stored.get("current_version", 0)
    else:
        is_refused = bool(stored.get("cas_required"))
    if is_refused:
        raise ServerError("Nothing is changed: check-and-set needs the newest version in -cas")


@command("kv rotate [options] KEY [FIELD...]", *OUTPUT_FLAGS, MOUNT, _CAS, arguments=(1, ANY_NUMBER))
def rotate(call: Call) -> int:
    """Write a version with new values for the generated fields, or some of them.

    This changes no password in another system.

    $ conclave kv rotate -mount=secret app
    """
    place = _secret_to_change(call)
    return _rotate(call, place, list(call.arguments[1:]), f"Error rotating {place.shown}")


def _rotate(call: Call, place: KvPath, keys: list[str], failure: str) -> int:
    """Rotate these fields, or all generated ones if `keys` is empty. `failure` starts the message of an error."""
    body: dict[str, Any] = {"keys": keys} if keys else {}
    if call.flags.is_given("cas"):
        body["options"] = {"cas": call.flags.integer("cas")}
    with doing(failure):
        secret = call.client.write(place.api_path("rotate"), body)
    return show_version(call, secret, place)


def _secret_to_change(call: Call) -> KvPath:
    place = versioned(call, is_change=True)
    if not place.is_conclave:
        raise ServerError("Nothing is changed: only a Conclave server generates values, and this is another one")
    if not place.key:
        raise UsageError("Name a secret, not only its mount")
    return place
