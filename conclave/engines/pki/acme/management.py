"""The operator's view of ACME accounts: list them, inspect them, and lock one out. The paths are Vault's."""

from typing import Annotated, Any

from msgspec import Meta, Struct

from conclave.engines.pki.acme import cleanup
from conclave.engines.pki.acme.exchange import timestamp
from conclave.engines.pki.acme.records import ACCOUNTS, Account, Order, Status, find
from conclave.sdk import (
    Context,
    Engine,
    InvalidRequest,
    Later,
    MountContext,
    Page,
    Response,
    hints,
    list_names,
    one_of,
    operation,
    or_not_found,
)
from conclave.sdk.formats import NANOSECONDS


class WriteStatus(Struct):
    """The fields of a change of an account."""

    status: Annotated[str, Meta(description="Required. `revoked` or `valid`."), one_of("valid", "revoked")] = ""


class ManagementOperations(Engine):
    """The operations on ACME accounts that need a token."""

    @operation("acme/mgmt/account/keyid", list=Page)
    @hints(title="ACME accounts")
    def list_acme_accounts(self, ctx: Context, body: Page) -> Response | Later:
        """List all ACME accounts of this mount."""
        return list_names(ctx.storage, ACCOUNTS, body)

    @operation("acme/mgmt/account/keyid/{keyid}", read=True)
    def read_acme_account(self, ctx: Context, keyid: str) -> Response:
        """Return an ACME account with its latest orders."""
        account = or_not_found(find(ctx.storage, ACCOUNTS, keyid, Account))
        return Response(_shown(account) | {"orders": [_order(ctx, each) for each in account.orders(ctx.storage)]})

    @operation("acme/mgmt/account/keyid/{keyid}", update=WriteStatus)
    @hints(creates=False)
    def write_acme_account(self, ctx: MountContext, keyid: str, body: WriteStatus) -> Response:
        """Revoke or restore an ACME account; its unfinished orders are cancelled, and its certificates stay valid."""
        account = find(ctx.storage, ACCOUNTS, keyid, Account)
        if account is None:
            raise InvalidRequest(f"ACME account {keyid} did not exist")
        if body.status not in (Status.VALID, Status.REVOKED):
            raise InvalidRequest("status must be valid or revoked")
        if account.status is Status.DEACTIVATED:
            raise InvalidRequest("the account's owner has deactivated it, which is final")
        if account.status is Status.VALID and body.status == Status.REVOKED:
            cleanup.close_account(ctx, account, Status.REVOKED)
        elif account.status != body.status:  # A revoked account is restored.
            account.status = Status.VALID
            account.since_ns = ctx.wall_ns
            account.save(ctx.storage)
        return Response(_shown(account))


def _shown(account: Account) -> dict[str, Any]:
    return {
        "key_id": account.id,
        "status": account.status.value,
        "directory": account.directory,
        "contacts": account.contact,
        "created_time": timestamp(account.created_ns),
        "revoked_time": "" if account.status is Status.VALID else timestamp(account.since_ns),
        "eab": {"eab_id": account.binding_id} if account.binding_id else {},
    }


def _order(ctx: Context, order: Order) -> dict[str, str]:
    return {
        "order_id": order.id,
        "status": order.status(ctx.now_ns).value,
        "order_expiry": timestamp(ctx.to_wall(order.expires_ns)),
        "cert_serial_number": order.serial,
        "cert_expiry": timestamp(order.certificate_expires_seconds * NANOSECONDS) if order.serial else "",
    }
