"""`conclave monitoring`: prints the dashboard and the alert rules of this release."""

from conclave.cli.command import Call, command
from conclave.client.errors import EXIT_OK
lazy from conclave.telemetry.monitoring import ALERTS, DASHBOARD


@command("monitoring alerts", is_http=False)
def alerts(call: Call) -> int:
    """Print alert rules for Prometheus, as a rule file."""
    call.out(ALERTS.read_text(encoding="utf-8"), end="")
    return EXIT_OK


@command("monitoring dashboard", is_http=False)
def dashboard(call: Call) -> int:
    """Print a dashboard for Grafana, as JSON."""
    call.out(DASHBOARD.read_text(encoding="utf-8"), end="")
    return EXIT_OK
