"""Leases: lookup, renew, revoke."""

from functools import partial
from typing import Any, Final

from conclave.cli.command import FORMAT, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.hints.absence import missing_lease, missing_leases, noting_absence
from conclave.cli.output import show_warnings, show_written
from conclave.client.errors import EXIT_OK, Rejected, UsageError
from conclave.formats.durations import NANOSECONDS

QUEUED: Final = "All revocation operations queued successfully!"


@command("lease lookup [options] LEASE-ID", FORMAT, arguments=(1, 1))
def lookup(call: Call) -> int:
    """Print the details of a lease.

    $ conclave lease lookup database/creds/app/2f6a614c
    """
    lease_id = call.argument(0).strip()
    with doing(f"error looking up lease id {lease_id}"):
        secret = call.client.write("sys/leases/lookup", {"lease_id": lease_id})
    return show_written(call, secret, f"Success! Looked up lease: {lease_id}")


@command(
    "lease renew [options] LEASE-ID",
    FORMAT,
    Flag("increment", "The requested lifetime.", Kind.DURATION),
    arguments=(1, 1),
)
def renew(call: Call) -> int:
    """Renew a lease.

    $ conclave lease renew -increment=1h database/creds/app/2f6a614c
    """
    lease_id = call.argument(0).strip()
    body = {"lease_id": lease_id, "increment": call.flags.integer("increment") // NANOSECONDS}
    with doing(f"Error renewing {lease_id}"):
        secret = call.client.write("sys/leases/renew", body)
    return show_written(call, secret, f"Success! Renewed lease: {lease_id}")


@command(
    "lease revoke [options] LEASE-ID",
    Flag("force", "Remove leases even if their secrets cannot be revoked; needs -prefix.", Kind.BOOLEAN),
    Flag("prefix", "Treat the argument as a prefix of lease ids.", Kind.BOOLEAN),
    Flag("sync", "Wait for the revocation.", Kind.BOOLEAN),
    arguments=(1, 1),
)
def revoke(call: Call) -> int:
    """Revoke a lease, or all leases with a prefix.

    $ conclave lease revoke -prefix database/creds
    """
    lease_id = call.argument(0).strip().lstrip("/")
    force, prefix, sync = (call.flags.boolean(name) for name in ("force", "prefix", "sync"))
    if force and not prefix:
        raise UsageError("-force needs -prefix")
    path, body, success_message = revocation(lease_id, force=force, prefix=prefix, sync=sync)
    subject = "leases with prefix" if prefix else "lease"
    # `noting_absence` looks for the leases before the request, and warns after it if there were none.
    look_for_leases = partial(missing_leases if prefix else missing_lease, lease_id)
    with doing(f"Error revoking {subject} {lease_id}"), noting_absence(call, look_for_leases):
        try:
            response = call.client.request("PUT", path, body=body)
        except Rejected as error:
            # The first attempt keeps a trailing slash, because at Conclave a policy's rule for `PREFIX/*` needs it. Vault
            # rejects such a path, so it gets the request again without the slash.
            if "path ending in '/'" not in error.cause:
                raise
            response = call.client.request("PUT", path.rstrip("/"), body=body)
        show_warnings(call, response.json().get("warnings"))
    # Even with -sync, the server waits only for a limited time. The status 202 means that the revocation goes on.
    call.out(QUEUED if response.status == 202 else success_message)
    return EXIT_OK


def revocation(lease_id: str, *, force: bool, prefix: bool, sync: bool) -> tuple[str, dict[str, Any] | None, str]:
    """Return the path, the body, and the message for success."""
    if force:
        return f"sys/leases/revoke-force/{lease_id}", None, f"Success! Force revoked any leases with prefix: {lease_id}"
    path = f"sys/leases/revoke-prefix/{lease_id}" if prefix else f"sys/leases/revoke/{lease_id}"
    finished = f"Success! Revoked {'any leases with prefix' if prefix else 'lease'}: {lease_id}"
    return path, {"sync": sync}, finished if sync else QUEUED
