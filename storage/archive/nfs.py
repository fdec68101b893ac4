"""Warns if the directory of a backup archive is on an NFS mount that can hide new files.

By default, an NFS client remembers for a while that a name does not exist. A node that has looked for the archive's next file
can then miss it, although another node has written it. Each of `_SAFE_OPTIONS` prevents that. Source: nfs(5), proc(5).
"""

import os
import re
from pathlib import Path
from typing import Final

MOUNTS: Final = Path("/proc/self/mounts")
STALE_LOOKUPS: Final = (
    "mount the archive's NFS share with lookupcache=positive on every node; "
    "otherwise a node can miss a new file for a minute"
)
_SAFE_OPTIONS: Final = frozenset({"lookupcache=pos", "lookupcache=positive", "lookupcache=none", "noac", "acdirmax=0"})


def mount_warnings(directory: Path) -> list[str]:
    """Return the warnings about a directory's mount; none on a system without `/proc/self/mounts`."""
    try:
        rows = [line.split(" ") for line in os.fsdecode(MOUNTS.read_bytes()).split("\n") if line]
    except OSError:
        return []
    mounts = {}  # by mount point: the type of the file system, and its options
    for row in rows:  # device, mount point, type, options, …
        # The table has octal escapes in its paths, such as \040 for a space.
        mount_point = re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), row[1])
        mounts[Path(mount_point)] = row[2:4]
    innermost_first = (directory, *directory.parents)
    kind, options = next((mounts[each] for each in innermost_first if each in mounts), ["", ""])
    if kind in {"nfs", "nfs4"} and _SAFE_OPTIONS.isdisjoint(options.split(",")):
        return [STALE_LOOKUPS]
    return []
