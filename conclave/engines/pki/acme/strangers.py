"""Counts new ACME accounts and orders towards their limits, and keeps strangers from locking out other clients.

Accounts and their orders form groups, and each group has its own limits, its *share* (`limits.py`). A *stranger* is an
account in the group `UNBOUND`. It has no external account binding, so anybody can register it, and it has no *proof* yet: it
has not passed a challenge for a name.

Anybody can fill the strangers' share, so a new account or order displaces the oldest one without a proof. The first proof
*promotes* an account and its order to the group `PROVEN`, if that has room. Only the records in the lists of `arrivals.py`
are displaced, so those of an earlier release or of an import never are.
"""

from conclave.engines.pki.acme import cleanup, limits
from conclave.engines.pki.acme.arrivals import UNPROVEN_ACCOUNTS, UNPROVEN_ORDERS
from conclave.engines.pki.acme.limits import ONE_ACCOUNT, Usage
from conclave.engines.pki.acme.records import ACCOUNTS, PROVEN, UNBOUND, Account, Order
from conclave.sdk import MountContext, Storage


def admit_account(ctx: MountContext, account: Account) -> None:
    """Count a new account. The caller stores it.

    Raises:
        Problem: its share is full.
    """
    storage = ctx.storage
    is_stranger = account.group == UNBOUND
    if is_stranger and limits.excess(storage, UNBOUND, ONE_ACCOUNT):
        _displace_oldest_account(storage)
    limits.count(storage, account.group, ONE_ACCOUNT)
    if is_stranger:
        UNPROVEN_ACCOUNTS.add(storage, account.id)


def _displace_oldest_account(storage: Storage) -> None:
    """Remove the oldest account without a proof. Its orders may be many, so they stay until displaced or expired."""
    oldest_id = UNPROVEN_ACCOUNTS.oldest(storage)
    if not oldest_id:
        return
    oldest = storage.get(ACCOUNTS + oldest_id, Account)
    assert oldest is not None, "an account leaves the list when it is removed"
    cleanup.remove_account(storage, oldest)


def admit_order(ctx: MountContext, account: Account, order: Order) -> Account:
    """Count a new order, and return its account, which may have changed. The caller stores both.

    Raises:
        Problem: its share or that of its account is full.
    """
    storage = ctx.storage
    usage = Usage.of(order)
    # The account's own limit comes first, so that an order beyond it displaces no other order.
    limits.check_account(account, usage.open_names)
    if account.group == UNBOUND and _has_earlier_proof(storage, account):
        _promote_account(storage, account)
    is_stranger = account.group == UNBOUND
    if is_stranger:
        _make_room(ctx, usage)
        # Making room may have removed orders of this account, which changes its record. So the account is read again.
        account = order.owner(storage) or account
    limits.count(storage, account.group, usage)
    account.open_names += usage.open_names
    # An order has its own flag, because it stays in the strangers' share if another order promotes its account later.
    order.is_promoted = account.is_promoted
    if is_stranger:
        UNPROVEN_ORDERS.add(storage, order.id)
    return account


def note_proof(ctx: MountContext, account: Account, order: Order) -> None:
    """Promote an order with a proved name, and its account. The caller stores the order."""
    storage = ctx.storage
    if order.group(account) != UNBOUND:
        return
    # The proof protects the order and its account from displacement in any case. If `PROVEN` is full, they still
    # count in `UNBOUND`, and `is_promoted` stays False.
    UNPROVEN_ORDERS.discard(storage, order.id)
    order.is_promoted = _promote(storage, Usage.of(order))
    if not account.is_promoted:
        _promote_account(storage, account)


def _has_earlier_proof(storage: Storage, account: Account) -> bool:
    """Whether an account has proved a name without a promotion: in an earlier release, or before its import."""
    # It also holds if the promotion found `PROVEN` full. A new order then tries again, while the proved one is recent.
    return not UNPROVEN_ACCOUNTS.has(storage, account.id) and any(each.has_proof for each in account.orders(storage))


def _make_room(ctx: MountContext, usage: Usage) -> None:
    """Remove the oldest orders without a proof until `usage` fits into the strangers' share, or none is left."""
    for _ in range(usage.names):  # Each order frees at least one name.
        if not limits.excess(ctx.storage, UNBOUND, usage):
            return
        oldest_id = UNPROVEN_ORDERS.oldest(ctx.storage)
        if not oldest_id:
            return
        cleanup.expire(ctx, oldest_id)
        ctx.unschedule(cleanup.TASK + oldest_id)


def _promote_account(storage: Storage, account: Account) -> None:
    UNPROVEN_ACCOUNTS.discard(storage, account.id)
    account.is_promoted = _promote(storage, ONE_ACCOUNT)
    account.save(storage)


def _promote(storage: Storage, usage: Usage) -> bool:
    """Move usage to the share of proven accounts; return False if that is full."""
    if limits.excess(storage, PROVEN, usage):
        return False
    limits.count(storage, UNBOUND, -usage)
    limits.count(storage, PROVEN, usage)
    return True
