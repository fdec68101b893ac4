"""The unsafe settings of a role, for `conclave report`.

A `Risk` has the problem in words, and the fields of a write to the role that mends it. A value in capitals is a placeholder,
which the operator must fill in.
"""

from collections.abc import Iterator

from conclave.methods.jwt.addresses import accepts_unverified
from conclave.methods.jwt.public_issuers import open_issuer
from conclave.methods.jwt.roles import Role
from conclave.methods.jwt.settings import Config
from conclave.sdk import MountContext
from conclave.sdk.auth.named_roles import role_path
from conclave.sdk.engine.risks import Risk


def risks_of_role(ctx: MountContext, name: str) -> Iterator[Risk]:
    """Yield the risks of a role."""
    role = ctx.storage.get(role_path(name), Role)
    if role is None:
        return
    # A write that omits these two fields resets them. So each mending write repeats their present values.
    kept = {"role_type": role.type, "bound_claims_type": role.bound_claims_type}
    # This is a public issuer, where anybody can get an account, if the role admits all its accounts; otherwise it is empty.
    issuer = open_issuer(ctx.storage.get("config", Config), role)
    # `allows_strangers` is None in an older or imported role, which admits them like True.
    if issuer and role.allows_strangers is not False:
        problem = f"it admits anybody with an account at {issuer}, because it binds no subject and no claim of yours"
        yield Risk(problem, kept | {"bound_subject": "SUBJECT"})
    if accepts_unverified(role):
        problem = "somebody can log in with another's e-mail address, which the provider has not verified"
        yield Risk(problem, kept | {"allow_unverified_email": "false"})
