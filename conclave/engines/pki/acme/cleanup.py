"""Removes the ACME records that are no longer needed: orders, accounts and bindings.

An order is *unfinished* until it has a certificate, and so a `serial`. A scheduled task removes an unfinished order when it
expires. A *binding* is an unused key for external account binding. The engine's tidy operation with `tidy_acme` removes all
other records, a few in each atomic step. `safety_buffer` and `acme_account_safety_buffer` are fields of that operation.

* An account that is revoked or deactivated loses its unfinished orders (RFC 8555, section 7.3.6).
* An order is removed `safety_buffer` after its certificate has expired.
* An account without orders is revoked at the age `acme_account_safety_buffer`. It is removed that long after its
  revocation or deactivation.
* A binding is removed at the age `acme_account_safety_buffer`.

Source: Vault's API page "PKI secrets engine", section "Tidy".
"""

from typing import Final

from msgspec import Struct

from conclave.engines.pki.acme import limits
from conclave.engines.pki.acme.arrivals import UNPROVEN_ACCOUNTS, UNPROVEN_ORDERS
from conclave.engines.pki.acme.records import (
    ACCOUNTS,
    BINDINGS,
    ORDERS,
    SERIALS,
    UNFINISHED,
    Account,
    Binding,
    Order,
    Status,
    key_path,
)
from conclave.sdk import Context, MountContext, Records, Storage
from conclave.sdk.formats import NANOSECONDS

TASK: Final = "acme/expire/"
"""The prefix of the task that expires an order."""
ACCOUNT_TASK: Final = "acme/cancel/"
"""The prefix of the task that cancels the remaining orders of an account."""
STEP_RECORDS_MAX: Final = 32
STEP_ORDERS_MAX: Final = 64
"""Orders of one account that a step cancels."""
_DIRECTORIES: Final = (ORDERS, ACCOUNTS, BINDINGS)


class Progress(Struct, array_like=True):
    """The position and the results of a run of tidy. New fields go last, with defaults."""

    directory: int = 0  # an index into `_DIRECTORIES`
    cursor: bytes = b""  # where the listing of that directory continues; empty at its start, and after its end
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
        _remove_orders(ctx.storage, order.owner(ctx.storage), [order])


def close_account(ctx: MountContext, account: Account, status: Status) -> None:
    """Store an account as revoked or deactivated, and remove its unfinished orders; a task continues if there are many."""
    account.status = status
    account.since_ns = ctx.wall_ns
    # `_cancel_orders` finds an account's unfinished orders in an index below `UNFINISHED`. Older data lacks that index, so
    # the account's latest orders are passed, too. The call also stores the account.
    _cancel_orders(ctx, account, account.recent_orders)


def cancel_remaining(ctx: MountContext, account_id: str) -> None:
    """Run the `ACCOUNT_TASK`: remove more unfinished orders of an account, unless the account is valid again."""
    account = ctx.storage.get(ACCOUNTS + account_id, Account)
    if account is not None and account.status is not Status.VALID:
        _cancel_orders(ctx, account, [])


def _cancel_orders(ctx: MountContext, account: Account, first_ids: list[str]) -> None:
    """Remove one step's share of an account's unfinished orders, starting with `first_ids`."""
    storage = ctx.storage
    directory = f"{UNFINISHED}{account.id}/"
    assert isinstance(storage, Records), "engines get this type"
    listed, _ = storage.directory.list_piece(directory, b"", limit=STEP_ORDERS_MAX)
    ids = list(dict.fromkeys([*first_ids, *listed]))[:STEP_ORDERS_MAX]
    unfinished: list[Order] = []
    for order_id in ids:
        order = storage.get(ORDERS + order_id, Order)
        if order is not None and not order.serial:
            unfinished.append(order)
    _remove_orders(storage, account, unfinished)
    # Each id leaves the index, even if its order is finished or gone. So the next step lists other ids.
    for each in ids:
        storage.delete(directory + each)
        ctx.unschedule(TASK + each)
    if storage.exists(directory):
        ctx.schedule(ACCOUNT_TASK + account.id, ctx.now_ns)


def tidy(ctx: MountContext, progress: Progress, buffer_seconds: int, account_buffer_seconds: int) -> bool:
    """Examine the next records and advance `progress`; return whether the run is complete."""
    storage = ctx.storage
    directory = _DIRECTORIES[progress.directory]
    assert isinstance(storage, Records), "engines get this type"
    names, progress.cursor = storage.directory.list_piece(directory, progress.cursor, limit=STEP_RECORDS_MAX)
    kept_seconds = buffer_seconds if directory == ORDERS else account_buffer_seconds
    # This clock leaves out jumps forward that no operator has accepted, so such a jump removes nothing early.
    before_ns = ctx.cautious_wall_ns - kept_seconds * NANOSECONDS
    for path in (directory + name for name in names):
        if directory == ORDERS:
            _tidy_order(storage, path, before_ns, progress)
        elif directory == ACCOUNTS:
            _tidy_account(ctx, path, before_ns, progress)
        else:
            _tidy_binding(storage, path, before_ns)
    if not progress.cursor:
        progress.directory += 1
    return progress.directory == len(_DIRECTORIES)


def _tidy_binding(storage: Storage, path: str, before_ns: int) -> None:
    binding = storage.get(path, Binding)
    if binding is not None and binding.created_ns < before_ns:
        storage.delete(path)


def _tidy_order(storage: Storage, path: str, before_ns: int, progress: Progress) -> None:
    order = storage.get(path, Order)
    if order is None:
        return
    has_certificate = bool(order.serial)
    if has_certificate and order.certificate_expires_seconds * NANOSECONDS >= before_ns:
        return
    account = order.owner(storage)
    has_valid_account = account is not None and account.status is Status.VALID
    # If the order has a certificate, that expired more than `safety_buffer` ago. An unfinished order is removed only if its
    # account is closed or gone; otherwise its task removes it when it expires.
    if has_certificate or not has_valid_account:
        _remove_orders(storage, account, [order])
        progress.deleted_orders += 1


def _remove_orders(storage: Storage, account: Account | None, orders: list[Order]) -> None:
    """Remove orders of an account, and store the account."""
    # Each order also counts towards a limit (`limits.py`), may be in the list of orders that new ones displace
    # (`arrivals.py`), and has one record that refers to it: by its serial number, or as unfinished.
    for order in orders:
        limits.count(storage, order.group(account), -limits.Usage.of(order))
        UNPROVEN_ORDERS.discard(storage, order.id)
        storage.delete(SERIALS + order.serial if order.serial else order.unfinished_path)
        storage.delete(ORDERS + order.id)
    if account is not None:  # It is None if a new account has displaced it (`strangers.py`).
        removed = {order.id for order in orders}
        account.open_names -= sum(limits.Usage.of(order).open_names for order in orders)
        account.order_count -= len(removed)
        account.recent_orders = [each for each in account.recent_orders if each not in removed]
        account.save(storage)


def remove_account(storage: Storage, account: Account) -> None:
    """Remove an account, but not its orders."""
    limits.count(storage, account.group, -limits.ONE_ACCOUNT)
    UNPROVEN_ACCOUNTS.discard(storage, account.id)
    storage.delete(key_path(account.directory, account.key))
    storage.delete(ACCOUNTS + account.id)


def _tidy_account(ctx: MountContext, path: str, before_ns: int, progress: Progress) -> None:
    account = ctx.storage.get(path, Account)
    progress.accounts += 1
    # `since_ns` is the time at which the account got its status. So a revocation here starts the buffer again.
    if account is None or account.order_count or account.since_ns >= before_ns:
        return
    if account.status is Status.VALID:
        close_account(ctx, account, Status.REVOKED)
        progress.revoked_accounts += 1
    else:
        remove_account(ctx.storage, account)
        progress.deleted_accounts += 1
