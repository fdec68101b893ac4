"""The agent's counters, under Vault's names, as JSON and in Prometheus's format."""

import threading
import time
from collections.abc import Callable, Mapping
from typing import Final

from conclave.telemetry.prometheus_text import header, sample

AUTH_COUNTERS: Final = {"auth.success": "Successful logins.", "auth.failure": "Failed logins."}
COUNTERS: Final = {
    **AUTH_COUNTERS,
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
    """The counters and gauges of one process. The plugins of kube-apiserver (`kubernetes/plugins/`) use this class, too.

    Counters are totals since the start. Declare all metrics before other threads count or read them: the lock protects only
    the additions of `count`.

    Args:
        prefix: of each metric's name, such as "vault.agent".
        counters: the description of each counter, by its name.
    """

    def __init__(self, prefix: str, counters: Mapping[str, str] = COUNTERS) -> None:
        self.is_authenticated = False
        self._prefix = prefix
        self._meanings = dict(counters)
        self._counts: dict[str, float] = dict.fromkeys(counters, 0)
        self._gauges: dict[str, Callable[[], float]] = {}
        self._lock = threading.Lock()
        self.add_gauge("authenticated", "1 if the last login succeeded.", lambda: int(self.is_authenticated))

    def add_counter(self, name: str, meaning: str) -> None:
        """Declare a counter."""
        self._meanings[name] = meaning
        self._counts[name] = 0

    def add_gauge(self, name: str, meaning: str, read: Callable[[], float]) -> None:
        """Declare a gauge. Each report calls `read` for its value."""
        self._meanings[name] = meaning
        self._gauges[name] = read

    def count(self, name: str, amount: float = 1) -> None:
        """Add to a counter."""
        with self._lock:
            self._counts[name] += amount

    def summary(self) -> dict[str, object]:
        """Return the JSON form."""
        return {
            "Timestamp": time.strftime("%Y-%m-%d %H:%M:%S +0000 UTC", time.gmtime()),
            "Gauges": [
                {"Name": f"{self._prefix}.{name}", "Value": read(), "Labels": {}} for name, read in self._gauges.items()
            ],
            "Points": [],
            "Counters": [
                {"Name": f"{self._prefix}.{name}", "Count": count, "Sum": count, "Labels": {}}
                for name, count in self._counts.items()
            ],
            "Samples": [],
        }

    def prometheus(self) -> str:
        """Return the text form."""
        rows = [(name, "counter", count) for name, count in self._counts.items()]
        rows += [(name, "gauge", read()) for name, read in self._gauges.items()]
        text = ""
        for name, kind, value in rows:
            full = f"{self._prefix}.{name}".replace(".", "_").replace("-", "_")
            text += header(full, kind, self._meanings[name]) + sample(full, value)
        return text
