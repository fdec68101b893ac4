"""The driver for etcd's API v3. Start with `driver.py`.

`members.py` chooses a member, `connection.py` talks to it, `faults.py` explains its errors, and `compactor.py` bounds etcd's
history.
"""

from conclave.cluster.external.stores.etcd.driver import EtcdStore
from conclave.cluster.external.stores.etcd.settings import EtcdSettings

__all__ = ["EtcdSettings", "EtcdStore"]
