"""The common part of the commands `secrets` and `auth`: both manage mounts, with different API paths and names.

`flags.py` handles a mount's flags, `moving.py` its move.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from conclave.cli.command import Call, doing
from conclave.cli.hints.absence import missing_mount, noting_absence
from conclave.cli.mounts.flags import enable_body, tune_body
from conclave.cli.output import change, show_document
from conclave.cli.table import table
from conclave.client.errors import EXIT_OK
from conclave.formats.documents.json_text import cell, scalar
from conclave.formats.durations import format_short

_FIRST_TITLES: Final = ("Path", "Plugin", "Accessor", "Default TTL", "Max TTL")
_LAST_TITLES: Final = (
    "Replication",
    "Seal Wrap",
    "External Entropy Access",
    "Options",
    "Description",
    "UUID",
    "Version",
    "Running Version",
    "Running SHA256",
    "Deprecation Status",
)


class MountKind(NamedTuple):
    """A kind of mount.

    Attributes:
        noun: "secrets engine" or "auth method".
        plural: the name in the error of a failed listing.
        loss: what disabling such a mount destroys.
        api_path: the path for creating, listing and removing mounts of this kind.
        prefix: of this kind's paths among all mounts, for tuning and moving.
        columns: title and field of the columns of `list` after the path.
        own_title: title of the additional column of `list -detailed`.
        own_cell: its value, from the mount's `config`.
    """

    noun: str
    plural: str
    loss: str
    api_path: str
    prefix: str
    columns: Mapping[str, str]
    own_title: str
    own_cell: Callable[[Mapping[str, Any]], str]

    def enable(self, call: Call, mount_type: str) -> str:
        """Mount an engine or method at -path, or at the name of its type; return the path without a trailing slash."""
        path = (call.flags.text("path") or mount_type).strip("/ ")
        change(call, "POST", f"{self.api_path}/{path}", enable_body(call.flags, mount_type))
        return path

    def disable(self, call: Call) -> int:
        """Unmount the given path."""
        path = call.path_argument()
        call.confirm_at_terminal(f"Disabling the {self.noun} at {path}/ {self.loss}.")
        with (
            doing(f"Error disabling {self.noun} at {path}/"),
            # The DELETE also succeeds if nothing is mounted there. So this looks first, and warns afterwards.
            noting_absence(call, partial(missing_mount, self.api_path, path)),
        ):
            change(call, "DELETE", f"{self.api_path}/{path}")
        call.out(f"Success! Disabled the {self.noun} (if it existed) at: {path}/")
        return EXIT_OK

    def tune(self, call: Call) -> int:
        """Change the settings of the mount at the given path."""
        path = call.path_argument()
        with doing(f"Error tuning {self.noun} {path}/"):
            change(call, "POST", f"sys/mounts/{self.prefix}{path}/tune", tune_body(call.flags))
        call.out(f"Success! Tuned the {self.noun} at: {path}/")
        return EXIT_OK

    def mounted(self, call: Call) -> dict[str, Any]:
        """Return the server's mounts by path."""
        with doing(f"Error listing {self.plural}"):
            return call.client.fetch("GET", self.api_path).get("data") or {}

    def show_all(self, call: Call) -> int:
        """Print the mounts of this kind: as JSON or YAML if -format says so, or else as a table."""
        mounts = self.mounted(call)
        if show_document(call, mounts):
            return EXIT_OK
        ordered = sorted(mounts.items())
        if call.flags.boolean("detailed"):
            titles = [*_FIRST_TITLES, self.own_title, *_LAST_TITLES]
            rows = [self._detailed(path, mount) for path, mount in ordered]
        else:
            titles = ["Path", *self.columns]
            rows = [self._brief(path, mount) for path, mount in ordered]
        call.out(table(titles, rows))
        return EXIT_OK

    def _brief(self, path: str, mount: Mapping[str, Any]) -> list[str]:
        cells = [_text_cell(mount, name) for name in self.columns.values()]
        return [path, *cells]

    def _detailed(self, path: str, mount: Mapping[str, Any]) -> list[str]:
        """Return the cells of `list -detailed`, in the order of `_FIRST_TITLES`, `own_title` and `_LAST_TITLES`."""
        config = mount.get("config") or {}
        has_no_lease = mount.get("type") in ("cubbyhole", "system") and not config.get("default_lease_ttl")
        return [
            path,
            str(mount.get("type", "")),
            str(mount.get("accessor", "")),
            _ttl_cell(config.get("default_lease_ttl"), has_no_lease=has_no_lease),
            _ttl_cell(config.get("max_lease_ttl"), has_no_lease=has_no_lease),
            self.own_cell(config),
            "local" if mount.get("local") else "replicated",
            _boolean_cell(mount, "seal_wrap"),
            _boolean_cell(mount, "external_entropy_access"),
            cell(mount.get("options") or {}),
            _text_cell(mount, "description"),
            _text_cell(mount, "uuid"),
            _text_cell(mount, "plugin_version"),
            _text_cell(mount, "running_plugin_version"),
            _text_cell(mount, "running_sha256"),
            _text_cell(mount, "deprecation_status"),
        ]


def _text_cell(fields: Mapping[str, Any], name: str) -> str:
    return str(fields.get(name) or "")


def _boolean_cell(fields: Mapping[str, Any], name: str) -> str:
    return scalar(bool(fields.get(name)), none="")


def _ttl_cell(seconds: Any, *, has_no_lease: bool) -> str:
    """Return a mount's TTL. "system" means that it has none of its own, so that the server's setting applies."""
    if seconds:
        return format_short(int(seconds))
    return "n/a" if has_no_lease else "system"


_COLUMNS: Final = {"Type": "type", "Accessor": "accessor", "Description": "description"}

SECRETS: Final = MountKind(
    noun="secrets engine",
    plural="secrets engines",
    loss="deletes all its secrets and keys, and revokes its leases",
    api_path="sys/mounts",
    prefix="",
    columns=_COLUMNS,
    own_title="Force No Cache",
    own_cell=lambda config: _boolean_cell(config, "force_no_cache"),
)
AUTH: Final = MountKind(
    noun="auth method",
    plural="enabled authentications",
    loss="deletes all its users and roles, and revokes its tokens",
    api_path="sys/auth",
    prefix="auth/",
    columns={**_COLUMNS, "Version": "plugin_version"},
    own_title="Token Type",
    own_cell=lambda config: _text_cell(config, "token_type"),
)
