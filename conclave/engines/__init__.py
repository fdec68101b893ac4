"""The secrets engines, each a module or a package that is built on `conclave.sdk`. `kv/v1.py` is a small one to start with.

A new engine needs a line in `REGISTRY`. The key is `Mount.engine_key`: the mount's type, but "kv-v2" for a versioned kv.
`docs/internals/writing-an-engine.md` is the guide, and lists the entries that tests and the manual need.
"""

from typing import Final

from conclave.sdk import Engine
from conclave.sdk.registry import Registry

REGISTRY: Final = Registry[Engine](
    {
        "cubbyhole": "conclave.engines.cubbyhole:Cubbyhole",
        "database": "conclave.engines.database:Database",
        "identity": "conclave.engines.identity:Identity",
        "kubernetes": "conclave.engines.kubernetes:Kubernetes",
        "kubernetes-signer": "conclave.engines.kubernetes_signer:KubernetesSigner",
        "kv": "conclave.engines.kv.v1:KvV1",
        "kv-v2": "conclave.engines.kv.v2:Kv",
        "ldap": "conclave.engines.ldap:Ldap",
        "pki": "conclave.engines.pki:Pki",
        "rabbitmq": "conclave.engines.rabbitmq:RabbitMq",
        "ssh": "conclave.engines.ssh:Ssh",
        "totp": "conclave.engines.totp:Totp",
        "transit": "conclave.engines.transit:Transit",
    }
)
