"""Imports the ACME records of a pki mount of Vault or OpenBao: the settings, unused bindings, accounts, and their orders.

In ACME (RFC 8555), a client registers an *account*, and places an *order* for each certificate. An order has an
*authorization* for each name, which the client proves by passing a *challenge*. A *binding* is a key for external account
binding, with which one account can register.

Only orders with a certificate are kept, because they let an account revoke it. Clients repeat the others.

`ctx.source` has the other server's records. A `with ctx.item(…)` block imports one object. If the block fails, its writes are
undone, the report names the object, and the code after the block still runs.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from conclave.engines.pki.acme import accounts, identifiers, jws, limits, orders, settings
from conclave.engines.pki.acme.problems import Problem
from conclave.engines.pki.acme.records import (
    ACCOUNTS,
    BINDINGS,
    SERIALS,
    Account,
    Authorization,
    Binding,
    Order,
    Status,
)
from conclave.engines.pki.encoding.formats import serial_text
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.importing import ImportContext, Record, Source, Unsupported

KNOWN_PATHS: Final = ("config/acme", "acme/accounts/", "acme/account-thumbprints/", "acme/eab/", "acme/validations/")
_MANAGEMENT: Final = "acme/mgmt/account/keyid/"


def import_acme(ctx: ImportContext) -> None:
    """Import all ACME records of a mount."""
    if config := ctx.source.record("config/acme"):
        with ctx.item("config/acme", "", config):
            _import_settings(ctx, config)
    for binding_id, record in ctx.source.records("acme/eab/"):
        with ctx.item(f"eab/{binding_id}", "acme_bindings", record):
            record.ignore("key-id", "key-type")
            binding = Binding(
                directory=record.text("acme-directory"),
                key=record.data("private-bytes"),
                created_ns=record.time_ns("created-on"),
            )
            ctx.storage.put(BINDINGS + binding_id, binding)
    for name in ctx.source.names("acme/accounts/"):
        if stored := ctx.source.record(f"acme/accounts/{name}"):  # The other names are directories of orders.
            _import_account(ctx, name, stored)


def _import_settings(ctx: ImportContext, record: Record) -> None:
    fields = record.take(
        "enabled",
        "allowed_roles",
        "allow_role_ext_key_usage",
        "default_directory_policy",
        "dns_resolver",
        "challenge_permitted_ip_ranges",
        "challenge_excluded_ip_ranges",
        allowed_issuers="allowed_issuers=",  # Both servers store this name with the "=".
        eab_policy="eab_policy_name",
    )
    if seconds := record.seconds("max_ttl"):
        fields["max_ttl"] = seconds
    if record.text("default_directory_policy").startswith("external-policy"):
        fields["default_directory_policy"] = "forbid"
        reason = "Conclave has no external policies, so the default directory is closed"
        ctx.note("config/acme", reason, "set default_directory_policy to a role")
    settings.change(ctx, convert_fields(settings.WriteSettings, fields), checks_references=False)


def _import_account(ctx: ImportContext, account_id: str, record: Record) -> None:
    with ctx.item(_MANAGEMENT + account_id, "acme_accounts", record), _problems_reported("register the client again"):
        imported = _account(account_id, record)
        limits.count(ctx.storage, imported.group, limits.ONE_ACCOUNT)  # raises if the mount has too many
        accounts.add(ctx.storage, imported)
    if account := ctx.storage.get(ACCOUNTS + account_id, Account):  # It is missing if the block has failed.
        _import_orders(ctx, account)


def _import_orders(ctx: ImportContext, account: Account) -> None:
    path = _MANAGEMENT + account.id
    source = ctx.source.below(f"acme/accounts/{account.id}/")
    recent: list[tuple[int, str]] = []  # the expiry and the id of the orders that expire last, in that order
    for order_id, stored in source.records("orders/"):
        with ctx.item(f"{path}/orders/{order_id}"), _problems_reported("revoke its certificate by its key if needed"):
            if stored.text("cert-serial-number"):
                order = _order(source, order_id, account.id, stored)
                order.expires_ns = ctx.from_wall(order.expires_ns)
                limits.count(ctx.storage, order.group(account), limits.Usage.of(order))
                order.save(ctx.storage)
                ctx.storage.put(SERIALS + order.serial, order.id.encode())
                account.order_count += 1
                recent = sorted([*recent, (order.expires_ns, order.id)])[-orders.RECENT_MAX :]
    account.recent_orders = [order_id for _, order_id in recent]
    account.save(ctx.storage)


def _account(account_id: str, record: Record) -> Account:
    record.ignore("terms-of-service-agreed", "account-max-cert-expiry")
    key = jws.Key.of(Record(record.data("jwk")).fields)
    key.public()  # rejects keys that could never sign a request
    created_ns = record.time_ns("account-created-date")
    binding = record.get("eab")
    return Account(
        id=account_id,
        directory=record.text("acme-directory"),
        key=key,
        created_ns=created_ns,
        since_ns=record.time_ns("account-revoked-date") or created_ns,
        contact=record.texts("contact"),
        binding_id=_binding_id(account_id, binding),
        status=Status(record.text("status")),
    )


def _binding_id(account_id: str, binding: Any) -> str:
    """Return the id of an account's binding; empty if the account has no binding."""
    if not binding:
        return ""
    return Record(binding).text("key-id") or account_id  # OpenBao does not store the binding's id.


def _order(account_source: Source, order_id: str, account_id: str, record: Record) -> Order:
    proofs = [
        _authorization(Record(identifier), account_source.record(f"authorizations/{proof_id}") or Record({}))
        for identifier, proof_id in zip(record.get("identifiers"), record.texts("authorization-ids"), strict=True)
    ]
    return Order(
        id=order_id,
        account_id=account_id,
        expires_ns=record.time_ns("expires"),
        authorizations=proofs,
        serial=serial_text(int(record.text("cert-serial-number").replace("-", ""), 16)),
        issuer_id=record.text("issuer-id"),
        certificate_expires_seconds=record.time_ns("cert-expiry") // NANOSECONDS,
    )


def _authorization(identifier: Record, record: Record) -> Authorization:
    name = identifiers.of_text(identifier.text("original_value") or identifier.text("value"))
    challenges = map(Record, record.get("challenges") or ())
    # Without a passed challenge, the empty record gives empty texts and the time 0.
    passed = next((each for each in challenges if each.text("status") == Status.VALID), Record({}))
    return Authorization(
        identifier=name,
        token=passed.child("challenge_fields").text("token"),
        status=Status.VALID if record.text("status") == Status.VALID else Status.DEACTIVATED,
        challenge=passed.text("type"),
        validated_ns=passed.time_ns("validated"),
    )


@contextmanager
def _problems_reported(remedy: str) -> Iterator[None]:
    # Turns an error of the ACME code into one that `ctx.item` reports.
    try:
        yield
    except Problem as problem:
        raise Unsupported(f"Conclave rejects it: {problem.detail}", remedy) from None
