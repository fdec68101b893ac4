"""Auth methods, one module or package each. `REGISTRY` has them by the type of a mount.

Start with `userpass/`. `docs/internals/writing-an-engine.md` explains how to add one.
"""

from typing import Final

from conclave.sdk import Engine
from conclave.sdk.registry import Registry

REGISTRY: Final = Registry[Engine](
    {
        "approle": "conclave.methods.approle.method:AppRole",
        "aws": "conclave.methods.aws.method:Aws",
        "azure": "conclave.methods.azure.method:Azure",
        "cert": "conclave.methods.cert.method:Cert",
        "gcp": "conclave.methods.gcp.method:Gcp",
        "github": "conclave.methods.github.method:GitHub",
        "jwt": "conclave.methods.jwt.method:Jwt",
        "kubernetes": "conclave.methods.kubernetes.method:Kubernetes",
        "ldap": "conclave.methods.ldap.method:Ldap",
        "oidc": "conclave.methods.jwt.method:Oidc",
        "okta": "conclave.methods.okta.method:Okta",
        "radius": "conclave.methods.radius.method:Radius",
        "token": "conclave.methods.tokens.method:TokenMethod",
        "userpass": "conclave.methods.userpass.method:Userpass",
    }
)
