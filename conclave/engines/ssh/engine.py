"""The ssh engine, assembled from its groups of operations.

The class attributes of `Ssh` describe the engine to the core; `sdk/engine/base.py` explains each of them. For example,
deleting the default issuer at `issuer/NAME` also removes what `config/ca` shows. `same_routes` and `other_names` declare
that, so that a `deny` on `config/ca` holds for that deletion, too.
"""

from collections.abc import Iterable, Mapping
from typing import override

import nacl.bindings  # noqa: F401  (workers need it at their first request)

from conclave.engines.ssh.issuers import DEFAULT, ISSUERS_PATH, IssuerOperations, Issuers, issuers_of
from conclave.engines.ssh.passwords import Password, PasswordOperations
from conclave.engines.ssh.roles import REPORTED_ROLES, RoleOperations
from conclave.engines.ssh.signing import SigningOperations
from conclave.sdk import Context, Operation
from conclave.sdk.engine.levels import usable
from conclave.sdk.engine.previews import Subject
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.restores import Compared, Loss


def _issuer_state(ctx: Context, reference: str) -> object:
    """Return the state that must stay the same while a change of an issuer waits for its approval."""
    issuers = issuers_of(ctx)
    issuer = issuers.find(reference)
    if issuer is None:
        return None
    return issuer, issuer.id == issuers.default_id


class Ssh(PasswordOperations, RoleOperations, IssuerOperations, SigningOperations):
    """Certificates and one-time passwords for SSH."""

    type = "ssh"
    grantable = (usable("roles/{name}", dict.fromkeys(("sign/{name}", "issue/{name}", "creds/{name}"), "update")),)
    recoverable = (Recoverable("roles/{name}"),)
    same_routes = (
        ("issuer/{issuer_ref}", "config/{setting}"),
        ("issuers/import", "issuers/import/{issuer_name}", "config/ca", "config/{setting}"),
    )
    subjects = (
        *(Subject(f"{verb}/{{name}}", role="roles/") for verb in ("creds", "sign", "issue")),
        Subject("issuer/{issuer_ref}", state=_issuer_state),
        Subject("issuers/import{name...}", state=lambda ctx, _: issuers_of(ctx).default_id),
    )
    compared = (
        Compared(Loss.KEY_VERSIONS, ISSUERS_PATH, Issuers, values=lambda issuers: issuers.by_id),
        Compared(
            Loss.USED_PASSWORDS,
            "otp/",
            Password,
            values=lambda password: [password],
            name=lambda _, password: f"creds/{password.role_name} ({password.username} at {password.ip})",
            expires_ns=lambda password: password.expires_ns,
        ),
    )
    snapshot_reads = ("config/*", "issuer*", "public_key", "roles*")
    leased = ("otp/",)
    reported = (REPORTED_ROLES,)
    importer = "conclave.engines.ssh.importing:SshImporter"
    unlisted = ("tidy/",)

    @override
    def other_names(self, ctx: Context, path: str, values: Mapping[str, str]) -> Iterable[Mapping[str, str]]:
        """Return the other references to the request's issuer: its id, its name, and "default" if it is the default.

        The core fills each mapping into the patterns of `same_routes`, and skips a pattern if one of its values is missing or
        empty. A `deny` on a resulting path holds for this request, too. There are three further cases:

        * An import with `set_default` also counts as a write of `config/issuers`.
        * A deletion of `config/ca` counts as a deletion of each issuer.
        * A deletion of the default issuer also counts as a deletion of `config/ca`.
        """
        if path.startswith("issuers/import"):
            sets_default = ctx.request.parameters().get("set_default") not in (None, False, "false")
            return [{"setting": "issuers"}] if sets_default else ()
        issuers = issuers_of(ctx)
        is_deletion = ctx.request.operation is Operation.DELETE
        if "issuer_ref" in values:
            issuer = issuers.find(values["issuer_ref"])
            affected = [] if issuer is None else [issuer]
        elif is_deletion and path == "config/ca":
            affected = list(issuers.by_id.values())
        else:
            affected = []
        named = [{"issuer_ref": name} for each in affected for name in (each.id, each.name)]
        if any(each.id == issuers.default_id for each in affected):
            named.append({"issuer_ref": DEFAULT, "setting": "ca" if is_deletion else ""})
        return named


__all__ = ["Ssh"]
