"""Removal of ACME records. Unfinished orders expire by a task; `tidy_acme` removes the rest, in bounded steps.

* An order goes `safety_buffer` after its certificate has expired.
* An account without orders is revoked at the age `acme_account_safety_buffer`. It goes that long after it has ended.
* An unused binding goes at the same age.

Source: Vault's API page "PKI secrets engine", section "Tidy".
"""

from typing import Final

from msgspec import Struct

from conclave.core.contract import Context, Storage
from conclave.core.durations import NANOSECONDS
from conclave.core.records import Records
from conclave.engines.pki.acme import limits
from conclave.engines.pki.acme.records import (
    ACCOUNTS,
    BINDINGS,
    ORDERS,
    SERIALS,
    Account,
    Binding,
    Order,
    Status,
    key_path,
)

TASK: Final = "acme/expire/"
"""The prefix of the task that ends an order."""
STEP_RECORDS_MAX: Final = 32
_FOLDERS: Final = (ORDERS, ACCOUNTS, BINDINGS)


class Progress(Struct, array_like=True):
    """The position and the results of a run of tidy. New fields go last, with defaults."""

    folder: int = 0
    cursor: bytes = b""
    accounts: int = 0
    revoked_accounts: int = 0
    deleted_accounts: int = 0
    deleted_orders: int = 0

    def counts(self) -> dict[str, int]:
        """Return the fields for `tidy-status`."""
        return {
            "total_acme_account_count": self.accounts,
            "acme_account_revoked_count": self.revoked_accounts,
            "acme_account_deleted_count": self.deleted_accounts,
            "acme_orders_deleted_count": self.deleted_orders,
        }


def expire(ctx: Context, order_id: str) -> None:
    """Remove an order that got no certificate in its time."""
    order = ctx.storage.get(ORDERS + order_id, Order)
    if order is not None and not order.serial:
        _remove_order(ctx.storage, order)


def tidy(ctx: Context, progress: Progress, buffer_seconds: int, account_buffer_seconds: int) -> bool:
    """Examine the next records and advance `progress`; return whether the run is complete."""
    storage, folder = ctx.storage, _FOLDERS[progress.folder]
    assert isinstance(storage, Records), "engines get this type"
    names, progress.cursor = storage.directory.list_piece(folder, progress.cursor, limit=STEP_RECORDS_MAX)
    before_ns = ctx.now_ns - (buffer_seconds if folder == ORDERS else account_buffer_seconds) * NANOSECONDS
    for path in (folder + name for name in names):
        if folder == ORDERS:
            _tidy_order(storage, path, before_ns, progress)
        elif folder == ACCOUNTS:
            _tidy_account(ctx, path, before_ns, progress)
        elif (binding := storage.get(path, Binding)) and binding.created_ns < before_ns:
            storage.delete(path)
    if not progress.cursor:
        progress.folder += 1
    return progress.folder == len(_FOLDERS)


def _tidy_order(storage: Storage, path: str, before_ns: int, progress: Progress) -> None:
    order = storage.get(path, Order)
    if order is not None and order.serial and order.certificate_expires_seconds * NANOSECONDS < before_ns:
        storage.delete(SERIALS + order.serial)
        _remove_order(storage, order)
        progress.deleted_orders += 1


def _remove_order(storage: Storage, order: Order) -> None:
    account, names = order.owner(storage), len(order.authorizations)
    limits.count(storage, account, names=-names, open_names=0 if order.serial else -names)
    account.order_count -= 1
    account.recent_orders = [each for each in account.recent_orders if each != order.id]
    account.save(storage)
    storage.delete(ORDERS + order.id)


def _tidy_account(ctx: Context, path: str, before_ns: int, progress: Progress) -> None:
    account = ctx.storage.get(path, Account)
    progress.accounts += 1
    if account is None or account.order_count or account.since_ns >= before_ns:
        return
    if account.status is Status.VALID:
        account.status, account.since_ns = Status.REVOKED, ctx.now_ns
        account.save(ctx.storage)
        progress.revoked_accounts += 1
    else:
        limits.count(ctx.storage, account, accounts=-1)
        ctx.storage.delete(key_path(account.directory, account.key))
        ctx.storage.delete(path)
        progress.deleted_accounts += 1
