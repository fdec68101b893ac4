"""`operator invite`: prints an *invitation* for each new machine, a text with which that machine joins the cluster.

The server creates a secret for the machine's address. This command adds the URLs of some members and the fingerprint of their
CA, and encodes all that as one word (`client/invitations.py`). The new machine's side is in `setup/invitation.py`.
"""

from typing import Any, Final

from conclave.cli.command import ANY_NUMBER, DR_TOKEN, FORMAT, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import show_document, show_warnings
from conclave.client.errors import EXIT_OK, NoResponse, ServerError, UsageError
from conclave.client.invitations import Invitation
from conclave.client.pinning import anonymous, by_fingerprint
from conclave.client.settings import Settings
from conclave.client.tls import authorities

MEMBERS_MAX: Final = 3
"""An invitation names at most this many members, to stay short. One member that responds is enough."""


@command(
    "operator invite [options] ADDRESS...",
    Flag("ttl", "Lifetime of the invitations; at most, and by default, 1h.", Kind.DURATION),
    DR_TOKEN,
    FORMAT,
    arguments=(1, ANY_NUMBER),
    has_trailing_flags=True,
)
def invite(call: Call) -> int:
    """Invite machines into the cluster.

    An address is HOST or HOST:PORT. Each invitation works once, and only at its address, with `conclave setup -join`.
    It contains no key share and no credentials of the seal.

        $ conclave operator invite 10.0.0.2 10.0.0.3
    """
    if call.client.settings.wrap_ttl:
        raise UsageError("An invitation cannot be wrapped; it already works only once")
    found = {}
    warnings: list[str] = []
    for address in call.arguments:
        with doing(f"Error inviting {address}"):
            fields = {"address": address, "ttl": call.flags.text("ttl") or None}
            response = call.client.needing_results().fetch("POST", "sys/invitations", fields)
            described = _described(call.client.settings, response.get("data") or {})
        # Two arguments may spell the same address. Only the later invitation is then valid, so it replaces the earlier.
        found[described["address"]] = described
        warnings += response.get("warnings") or []
    show_warnings(call, list(dict.fromkeys(warnings)))
    if not show_document(call, {"invitations": list(found.values())}):
        for each in found.values():
            call.out(f"For {each['address']}, until {each['expires_at']}:\n\n{each['invitation']}\n")
        call.out("On each machine, run `conclave setup -join`, and paste its invitation.")
    return EXIT_OK


def _described(settings: Settings, data: dict[str, Any]) -> dict[str, str]:
    if not data.get("api_addresses"):
        raise ServerError("the response names no member")
    host, _, port = data["address"].rpartition(":")
    members = tuple(data["api_addresses"][:MEMBERS_MAX])
    fingerprint = data["fingerprint"] or _own_fingerprint(settings, members[0])
    invitation = Invitation(
        host=host.strip("[]"), port=int(port), members=members, fingerprint=fingerprint, secret=data["secret"]
    )
    return {"address": data["address"], "invitation": invitation.text(), "expires_at": data["expires_at"]}


def _own_fingerprint(settings: Settings, member: str) -> str:
    """Return the fingerprint of the CA that the new machine must trust, if the server has named none.

    It is one of the CAs that this client is configured with. Of several, it is the first that verifies the member's
    certificate. The result is "" if the client trusts only the system's CAs.
    """
    candidates = by_fingerprint(authorities(settings))
    if len(candidates) <= 1:
        return next(iter(candidates), "")
    for fingerprint, pem in candidates.items():
        try:  # This request trusts only the one CA. What matters is whether its TLS handshake succeeds.
            anonymous(settings._replace(address=member), pem).fetch("GET", "sys/seal-status")
        except NoResponse as error:
            if "failed to verify" not in error.reason:
                raise
        else:
            return fingerprint
    raise ServerError(f"no certificate in -ca-cert verifies the member {member}")
