"""The agent's counters, under Vault's names, as JSON and in Prometheus's format."""

import threading
import time
from typing import Final

from conclave.telemetry.prometheus_text import header, sample

COUNTERS: Final = {
    "auth.success": "Successful logins.",
    "auth.failure": "Failed logins.",
    "proxy.success": "Forwarded requests that succeeded.",
    "proxy.client_error": "Forwarded requests for which the server returned an error.",
    "proxy.error": "Forwarded requests without a response.",
    "cache.hit": "Requests served from the cache.",
    "cache.miss": "Requests not found in the cache.",
    "cache.full": "Tokens and leases that were neither cached nor renewed, because the cache was full.",
    "template.rendered": "Changes of files and variables.",
    "template.failure": "Failures to fetch a secret, render a template or run a command.",
}


class Metrics:
    """Totals since the start; `prefix` is like "vault.agent"."""

    def __init__(self, prefix: str) -> None:
        self.is_authenticated = False
        self._prefix = prefix
        self._counts = dict.fromkeys(COUNTERS, 0)
        self._lock = threading.Lock()

    def count(self, name: str) -> None:
        """Add one to a counter."""
        with self._lock:
            self._counts[name] += 1

    def summary(self) -> dict[str, object]:
        """Return the JSON form."""
        return {
            "Timestamp": time.strftime("%Y-%m-%d %H:%M:%S +0000 UTC", time.gmtime()),
            "Gauges": [{"Name": f"{self._prefix}.authenticated", "Value": int(self.is_authenticated), "Labels": {}}],
            "Points": [],
            "Counters": [
                {"Name": f"{self._prefix}.{name}", "Count": count, "Sum": count, "Labels": {}}
                for name, count in self._counts.items()
            ],
            "Samples": [],
        }

    def prometheus(self) -> str:
        """Return the text form."""
        rows = [(name, "counter", COUNTERS[name], count) for name, count in self._counts.items()]
        rows.append(("authenticated", "gauge", "1 if the last login succeeded.", int(self.is_authenticated)))
        text = ""
        for name, kind, meaning, value in rows:
            full = f"{self._prefix}.{name}".replace(".", "_").replace("-", "_")
            text += header(full, kind, meaning) + sample(full, value)
        return text
