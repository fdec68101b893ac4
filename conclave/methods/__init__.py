"""Auth methods, one module or package each. `REGISTRY` has them by the type of a mount.

Start with `userpass/`. `docs/internals/writing-an-engine.md` explains how to add one.
"""

from typing import Final

from conclave.methods.approle import AppRole
from conclave.methods.cert import Cert
from conclave.methods.jwt import Jwt, Oidc
from conclave.methods.kubernetes import Kubernetes
from conclave.methods.ldap import Ldap
from conclave.methods.radius import Radius
from conclave.methods.tokens import TokenMethod
from conclave.methods.userpass import Userpass
from conclave.sdk import Engine

REGISTRY: Final[dict[str, type[Engine]]] = {
    "approle": AppRole,
    "cert": Cert,
    "jwt": Jwt,
    "kubernetes": Kubernetes,
    "ldap": Ldap,
    "oidc": Oidc,
    "radius": Radius,
    "token": TokenMethod,
    "userpass": Userpass,
}
