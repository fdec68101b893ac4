"""Why each change of a stored or sent type since the last release is safe while versions are mixed.

A new field needs no entry if the request's field of the same name has `needs` or `ignored_until`.
A release empties the table.
"""

from typing import Final

from tests.repo.stored_types.rules import Change, Harmless, NotStored

CHANGES: Final[dict[str, Change]] = {
    "core.audit.search.query:Row.detail": Harmless("only sent; an older member serves no grants"),
    "core.audit.search.query:Row.first_ns": Harmless("only sent; without it, a group counts as its last request"),
    "core.audit.search.query:Row.fingerprints": Harmless("only sent; without it, a secret is not checked"),
    "core.audit.search.query:Row.versions": Harmless("only sent; without it, a group has only its highest version"),
    "system.backup.archive_settings:ArchiveSettings.may_be_empty": Harmless(
        "without it, the archive counts as written"
    ),
    "system.backup.archive_settings:ArchiveSettings.reports_loss": Harmless("older leaders show only the gap"),
    "system.backup.archive_settings:ArchiveSettings.mark": Harmless("without it, any segment counts as the newest"),
    "methods.aws.settings:Config.has_header_list": Harmless("without it, an empty list is shown as null"),
    "sdk.messages:Stream.is_operator": Harmless("only sent; the node that serves a stream has read it itself"),
    "sdk.messages:Request.prefetched": Harmless("only sent; without it, the leader makes the call itself"),
    "sdk.messages:Request.follows_handshake": Harmless("only sent; without it, an older leader delays no login"),
    "methods.kubernetes.method:_Review": NotStored("it was only sent within `Request.prefetched`"),
    "core.audit.search.parsing:_Request": NotStored("it only reads the lines of a log"),
    "core.audit.search.parsing:_Data.summary": Harmless("it only reads the lines of a log"),
    **dict.fromkeys(
        (
            f"core.audit.search.query:{name}"
            for name in (
                *("Found.is_folder", "Found.is_known", "Found.last_ns", "Found.namesakes"),
                *("Query.mounts", "Query.routes", "Row.mount_accessor", "Grouping.SUMMARY"),
            )
        ),
        Harmless("only sent; the answer names a member that searches in the older way, or does not respond"),
    ),
}
