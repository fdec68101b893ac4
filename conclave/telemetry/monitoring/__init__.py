"""A Grafana dashboard and Prometheus alert rules for the metrics of `metrics.py`.

The chart has copies in `deploy/helm/conclave/files/`, because Helm packs only its own directory; a test compares them.
"""

from importlib import resources
from typing import Final

ALERTS: Final = resources.files(__name__) / "alerts.yaml"
DASHBOARD: Final = resources.files(__name__) / "dashboard.json"
