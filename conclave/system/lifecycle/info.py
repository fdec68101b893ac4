"""What a node and its cluster tell clients and peers about themselves."""

from msgspec import Struct

import conclave
from conclave.config.seals import Seal
from conclave.core.state.local_records import CLUSTER_INFO
from conclave.core.state.view import AREA_CLUSTER, StateView


class NodeInfo(Struct, frozen=True):
    """This node's data for clients and peers."""

    node_id: str
    api_address: str  # "https://127.0.0.1:8200"
    hostname: str = ""
    version: str = conclave.SERVED_VERSION
    cluster_name: str = ""  # of a cluster that this node founds; empty: generated
    storage_type: str = "raft"
    commit_date: str = conclave.BUILD_DATE  # of the program
    takes_joins: bool = True  # whether nodes become members by joining, and have votes; false on an external store
    is_ha: bool = True  # whether clients see this node as part of a cluster: `ha_enabled` in the API
    is_tls_managed: bool = False  # whether any listener has a certificate that the cluster issues and renews
    # The `seal` blocks of the configuration, including their secrets. See `invitations/seal_settings.py`.
    seal_blocks: tuple[Seal, ...] = ()
    health_version: str = ""  # if set, it replaces `version` in sys/health


class ClusterInfo(Struct, array_like=True, frozen=True):
    """The name and id of a cluster. New fields go last, with defaults."""

    name: str
    id: str


def cluster_info_of(view: StateView) -> ClusterInfo | None:
    return view.root.area(AREA_CLUSTER).recall(CLUSTER_INFO, ClusterInfo)
