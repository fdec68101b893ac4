"""Auth methods, one module or package each. `REGISTRY` has them by the type of a mount.

Start with `userpass/`. `docs/internals/writing-an-engine.md` explains how to add one.
"""

from typing import Final

from conclave.sdk import Engine
from conclave.sdk.registry import Registry

REGISTRY: Final = Registry[Engine](
    {
        "approle": "conclave.methods.approle:AppRole",
        "aws": "conclave.methods.aws:Aws",
        "azure": "conclave.methods.azure:Azure",
        "cert": "conclave.methods.cert:Cert",
        "gcp": "conclave.methods.gcp:Gcp",
        "github": "conclave.methods.github:GitHub",
        "jwt": "conclave.methods.jwt:Jwt",
        "kubernetes": "conclave.methods.kubernetes:Kubernetes",
        "ldap": "conclave.methods.ldap:Ldap",
        "oidc": "conclave.methods.jwt:Oidc",
        "okta": "conclave.methods.okta:Okta",
        "radius": "conclave.methods.radius:Radius",
        "token": "conclave.methods.tokens:TokenMethod",
        "userpass": "conclave.methods.userpass:Userpass",
    }
)
