"""The `sys/` backend: one engine, combined from one file per topic.

Most files are named after their paths. The others: `ceremonies.py` has generate-root; `rekeying.py` rekey and rotate/root;
`explanations.py` policies/explain and policies/access; `policy_checks.py` policies/check;
`keyring.py` key-status and rotate; `tools.py` also wrapping and loggers; `inspection.py` raw; `usage.py` version-history and
locked-users; `absent.py` Vault's features that this server lacks. `openapi.py` and `redaction.py` only build responses.

For a new topic, add a file with a class of operations, and a line in the bases of `System` (`whole.py`).
"""

from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, Final

from conclave.system.backup.snapshots import Snapshots
from conclave.system.lifecycle import Lifecycle
from conclave.system.reports.service import Reporting
from conclave.system.routes.health import HealthOperations
from conclave.system.routes.mounts import MountOperations
from conclave.system.routes.policies import PolicyOperations
from conclave.system.routes.provided import Diagnostics, Watch, no_configuration, no_log
from conclave.system.routes.raft import RaftOperations
from conclave.system.routes.seal import SealOperations
from conclave.system.routes.snapshots import SnapshotOperations
from conclave.system.webhooks.service import Webhooks

WHOLE_SYSTEM: Final = "conclave.system.routes.whole:System"


class BasicSystem(
    SealOperations, RaftOperations, HealthOperations, MountOperations, PolicyOperations, SnapshotOperations
):
    """The state of `sys/`, and the operations that every node needs, including all that work while it is sealed.

    Args:
        lifecycle: of this node.
        sanitized_config: this node's configuration without its secrets, for config/state/sanitized.
        spool_directory: directory for uploaded snapshots while they are checked; None: that of temporary files.
        diagnostics: the enabled diagnostic paths.
    """

    type = "system"
    prefers_specific_patterns = True  # So the order of the bases does not matter.

    def __init__(
        self,
        lifecycle: Lifecycle,
        sanitized_config: Mapping[str, Any] | None = None,
        spool_directory: Path | None = None,
        diagnostics: Diagnostics | None = None,
    ) -> None:
        self.lifecycle = lifecycle
        self.sanitized_config = sanitized_config or {}
        self.diagnostics = diagnostics or Diagnostics()
        self.watch_log: Watch = no_log
        self.watchers = 0
        self.webhooks = Webhooks(lifecycle.vault)
        self.reload_configuration: Callable[[str], Awaitable[None]] = no_configuration
        self.reporting = Reporting(lifecycle.vault)
        self.snapshots = Snapshots(lifecycle.vault, spool_directory)
