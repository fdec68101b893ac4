"""Finds the stored connections and roles that this version rejects or reads differently than an earlier release."""

from typing import Final

from conclave.engines.database.records import Connection, Role, StaticRole
from conclave.engines.database.rotation import has_same_user
from conclave.engines.database.unfilled import check_role
from conclave.sdk import Feature, InvalidRequest, Storage
from conclave.sdk.connectors.usernames import check_template
from conclave.sdk.engine.reports import Checked, roles_in
from conclave.sdk.fields.cron import parse_schedule
from conclave.sdk.root_credentials.credential import OWN_ACCOUNT


def _check_connection(connection: Connection) -> None:
    details, url = connection.details, str(connection.details.get("connection_url"))
    check_template(details.get("username_template") or "")
    was_unchecked = "sslmode=disable" not in url if connection.plugin.startswith("postgresql") else "skip-verify" in url
    if details.get("tls_ca") and was_unchecked:
        raise InvalidRequest("tls_ca is enforced; it must have signed the server's certificate")


def _check_static_role(role: StaticRole) -> None:
    if not role.schedule:
        return
    schedule, words = parse_schedule(role.schedule), role.schedule.split()
    if "*" in (words[-3][0], words[-1][0]) and not (schedule.is_any_day or schedule.is_any_weekday):
        raise InvalidRequest("rotation_schedule is due if either of its day fields matches")


def _with_connection(storage: Storage, role: StaticRole) -> tuple[object, ...]:
    return role, storage.get(f"config/{role.db_name}", Connection)


def _check_user(role: StaticRole, connection: Connection | None) -> None:
    if connection and has_same_user(role, connection, connection):
        raise InvalidRequest(f"{OWN_ACCOUNT}; a MySQL role for the same name at another host still rotates")


_STATIC_ROLES: Final = roles_in("static-role/", area="static-roles/")
CHECKED: Final = (
    Checked(roles_in("config/"), Connection, _check_connection, until=Feature.VAULT_FIELDS),
    Checked(roles_in("role/", area="roles/"), Role, check_role),
    Checked(_STATIC_ROLES, StaticRole, lambda found: _check_user(*found), gather=_with_connection),
    Checked(_STATIC_ROLES, StaticRole, _check_static_role, until=Feature.VAULT_FIELDS),
)
