"""Why each change of a stored or sent type since the last release is safe while versions are mixed.

A new field needs no entry if the request's field of the same name has `needs` or `ignored_until`.
A release empties the table.
"""

from typing import Final

from tests.repo.stored_types.rules import Change, Harmless, NotStored

CHANGES: Final[dict[str, Change]] = {
    "core.prepared.messages:PreparedWrite.lease_counts": Harmless("a leader commits only its own program's writes"),
    "engines.database.records:StaticRole.doubt": Harmless("older members try no login, and give no warning"),
    "engines.ldap.accounts:Account.doubt": Harmless("older members try no login, and give no warning"),
    "engines.aws.static_roles:StaticRole.rotated_ns": Harmless("without it, a restore goes by the due time"),
    "sdk.root_credentials.schedule:RootSchedule.rotated_ns": Harmless("without it, a restore goes by since_ns"),
    "sdk.root_credentials.schedule:RootSchedule.moved_ns": Harmless("without it, logins are tried as by older members"),
    "sdk.messages:Request.follows_handshake": Harmless("it only lets a login wait, and only on the node that got it"),
    "system.external_keys.calls:Result": NotStored("it goes only from a node's child process to that node"),
    "system.external_keys.records:Config.is_rejection_certain": Harmless(
        "older members go by is_pin_rejected; without the field, the PIN is tried at most once more"
    ),
}
