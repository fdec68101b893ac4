"""The SQL of an external store's two calls: `read` of a range of keys, and `swap`, a conditional transaction. Pure.

`stores/store.py` defines both. All data is in one table with the columns `key` and `value`.
"""

# ruff: noqa: S608  # Only placeholders are formatted into the SQL.

from collections.abc import Callable
from typing import Final, NamedTuple

from conclave.cluster.external.stores.store import Change

LOCK_TIMEOUT: Final = "2s"
"""A statement goes on waiting after its client has left. Without a limit, such waits use up the server's connections."""

_READ: Final = """
(SELECT key, value FROM {table} WHERE key >= $1 AND key < $2 ORDER BY key LIMIT $3)
UNION ALL SELECT NULL, NULL WHERE current_setting('transaction_read_only')::boolean
ORDER BY key
"""
# The settings of one swap's transaction. With `synchronous_commit`, the commit waits for the disk and the synchronous
# standbys; the stricter `remote_apply` is kept. If that wait is cancelled, the server only sends a warning, so
# `client_min_messages` must let warnings through.
_SETTINGS: Final = f"""
SELECT set_config('lock_timeout', '{LOCK_TIMEOUT}', true), set_config('client_min_messages', 'warning', true),
    CASE WHEN current_setting('synchronous_commit') <> 'remote_apply' THEN set_config('synchronous_commit', 'on', true) END
"""
_AFTER_SETTINGS: Final = "EXISTS (TABLE settings)"
_IF_FENCE_HOLDS: Final = "EXISTS (TABLE fence)"


class Statement(NamedTuple):
    """SQL with `{table}` for the table's quoted name, and the values of its parameters."""

    template: str
    arguments: tuple[object, ...]


def read(start: str, end: str, limit: int) -> Statement:
    """Return the statement of `Store.read`.

    On a standby or a read-only database, it returns an additional last row of nulls, for which the session raises an error.
    Each read checks this, because a pooler can change the server behind an open connection.
    """
    return Statement(_READ, (start, end, limit))


def swap(change: Change) -> Statement:
    """Return the statement of `Store.swap`; it has a row if the condition holds.

    The whole transaction is one statement:

        WITH settings AS (…), fence AS (UPDATE … RETURNING 1), puts AS (INSERT …), deletes AS (DELETE …) TABLE fence

    The *fence* is the compare-and-swap of `change.key`, and has a row only if it succeeds. PostgreSQL runs such parts in no
    fixed order, so each one depends on an earlier one through `EXISTS`: the fence on the settings, the others on the fence.

    The statement has only the parts that the change needs, because the server plans it each time.
    """
    arguments: list[object] = []

    def bind(value: str | bytes) -> str:
        """Add a value to the arguments, and return its placeholder, such as `$1::text`."""
        arguments.append(value)
        return f"${len(arguments)}::{'text' if isinstance(value, str) else 'bytea'}"

    parts = {"settings": _SETTINGS, "fence": _fence(change, bind)}
    if change.puts:
        rows = ", ".join(f"({bind(key)}, {bind(value)})" for key, value in dict(change.puts).items())
        parts["puts"] = (
            f"INSERT INTO {{table}} (key, value) SELECT * FROM (VALUES {rows}) AS given WHERE {_IF_FENCE_HOLDS} "
            "ON CONFLICT (key) DO UPDATE SET value = excluded.value"
        )
    if change.deleted is not None:
        start, end = map(bind, change.deleted)
        parts["deletes"] = f"DELETE FROM {{table}} WHERE key >= {start} AND key < {end} AND {_IF_FENCE_HOLDS}"
    named = ", ".join(f"{name} AS ({part})" for name, part in parts.items())
    return Statement(f"WITH {named} TABLE fence", tuple(arguments))


def _fence(change: Change, bind: Callable[[str | bytes], str]) -> str:
    """Return the part that compares and changes the key. The lock on its row orders concurrent changes."""
    key = bind(change.key)
    if change.old is None:  # The key must be absent.
        if change.new is None:  # It also stays absent, so the fence only checks.
            return f"SELECT 1 WHERE {_AFTER_SETTINGS} AND NOT EXISTS (SELECT FROM {{table}} WHERE key = {key})"
        row = f"SELECT {key}, {bind(change.new)} WHERE {_AFTER_SETTINGS}"
        return f"INSERT INTO {{table}} (key, value) {row} ON CONFLICT DO NOTHING RETURNING 1"
    action = "DELETE FROM {table}" if change.new is None else f"UPDATE {{table}} SET value = {bind(change.new)}"
    return f"{action} WHERE key = {key} AND value = {bind(change.old)} AND {_AFTER_SETTINGS} RETURNING 1"
