"""The secrets engines, each a module or a package that is built on `conclave.sdk`. `kv/v1.py` is a small one to start with.

A new engine needs a line in `REGISTRY`. The key is `Mount.engine_key`: the mount's type, but "kv-v2" for a versioned kv.
`docs/internals/writing-an-engine.md` is the guide, and lists the entries that tests and the manual need.
"""

from typing import Final

from conclave.engines.cubbyhole import Cubbyhole
from conclave.engines.database import Database
from conclave.engines.identity import Identity
from conclave.engines.kubernetes import Kubernetes
from conclave.engines.kubernetes_signer import KubernetesSigner
from conclave.engines.kv.v1 import KvV1
from conclave.engines.kv.v2 import Kv
from conclave.engines.ldap import Ldap
from conclave.engines.pki import Pki
from conclave.engines.rabbitmq import RabbitMq
from conclave.engines.ssh import Ssh
from conclave.engines.totp import Totp
from conclave.engines.transit import Transit
from conclave.sdk import Engine

REGISTRY: Final[dict[str, type[Engine]]] = {
    "cubbyhole": Cubbyhole,
    "database": Database,
    "identity": Identity,
    "kubernetes": Kubernetes,
    "kubernetes-signer": KubernetesSigner,
    "kv": KvV1,
    "kv-v2": Kv,
    "ldap": Ldap,
    "pki": Pki,
    "rabbitmq": RabbitMq,
    "ssh": Ssh,
    "totp": Totp,
    "transit": Transit,
}
