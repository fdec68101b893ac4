"""The record of a completed import of a snapshot from Vault or OpenBao.

It is committed together with the imported data. So after any failure, its presence tells whether the import took place.
"""

from collections.abc import Mapping
from typing import Any, Final

import msgspec
from msgspec import Struct

from conclave.core.state.view import AREA_CLUSTER, StateView
from conclave.formats.timestamps import rfc3339
from conclave.sdk.errors import InvalidRequest

KEPT_REPORT_BYTES_MAX: Final = 512 << 10
"""The record must fit into a log entry."""

_NAME: Final = "import"


class Marker(Struct, array_like=True, frozen=True):
    """A completed import. New fields go last, with defaults."""

    cluster_id: str  # of the source
    index: int  # of the source's log
    time_ns: int
    report: bytes  # JSON

    def describe(self) -> dict[str, Any]:
        return {
            "cluster_id": self.cluster_id,
            "index": self.index,
            "time": rfc3339(self.time_ns),
            "report": msgspec.json.decode(self.report),
        }


def read_marker(view: StateView) -> Marker | None:
    return view.area(AREA_CLUSTER).get(_NAME, Marker)


def write_marker(view: StateView, cluster_id: str, index: int, report: Mapping[str, Any]) -> None:
    kept = msgspec.json.encode(shortened(report, KEPT_REPORT_BYTES_MAX))
    view.area(AREA_CLUSTER).put(_NAME, Marker(cluster_id, index, view.wall_ns, kept))


def require_first_import(view: StateView) -> None:
    """Reject a second import: it could bring back revoked tokens and deleted secrets.

    Raises:
        InvalidRequest: the cluster has had one.
    """
    if marker := read_marker(view):
        raise InvalidRequest(
            f"this cluster has already imported a snapshot, at {rfc3339(marker.time_ns)}; nothing has changed. "
            "To import again, use a new cluster, or restore a snapshot of this one from before the import"
        )


def shortened(report: Mapping[str, Any], bytes_max: int) -> dict[str, Any]:
    """Return an import's report (`importing/report.py`) with only as many findings as fit into `bytes_max` of JSON.

    The findings are the items of its three lists; those about skipped objects have priority. The findings that do not fit
    are added to the report's count "unlisted".
    """
    short = dict(report)
    for name in ("skipped", "notices", "changed"):
        short[name] = []
        for finding in report[name]:
            size_bytes = len(msgspec.json.encode(finding)) + 1  # with its comma
            if size_bytes <= bytes_max:
                short[name].append(finding)
                bytes_max -= size_bytes
            else:
                short["unlisted"] += 1
    return short
