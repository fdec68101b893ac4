"""Describes the active node's failing work as `Problem`s: revocations, rotations, logins, webhooks and overdue secrets.

It uses only counters and short lists that the node keeps anyway, so the cost does not grow with leases or secrets. The
`subject` of a problem is the path for the command that the operator is advised to run.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from conclave.cluster.health import Check
from conclave.core.background.job_runner import JobRunner
from conclave.core.leases.disabled_mounts import mount_of
from conclave.core.leases.jobs import Job, Jobs
from conclave.core.routing.mounts import Mount
from conclave.core.state.mount_index import view_of_mount
from conclave.core.state.view import StateView
from conclave.status.problems import Problem
from conclave.telemetry.metrics import Metrics

FAILURES_MIN: Final = 3
"""Fewer failures in a row are no fault."""
LEASES_MAX: Final = 100
"""The irrevocable leases that are examined."""
NAMESPACES_MAX: Final = 10
"""The namespaces whose overdue secrets are shown."""
WEBHOOK_LAG_SECONDS_MAX: Final = 900
"""The same threshold as the alert on `vault_webhook_lag_seconds` in `telemetry/monitoring/alerts.yaml`."""


def failing_jobs(view: StateView, runner: JobRunner) -> Iterator[Problem]:
    """Yield the failing revocations and rotations, once for each external system."""
    jobs = Jobs(view)
    for job, namespace, mount in _one_per_system(view, jobs.failing(LEASES_MAX)):
        title = f"Leases of {namespace}{mount.path} cannot be revoked"
        yield Problem(Check.LEASES.label, title, job.error, namespace=namespace, subject=mount.path + job.target)
    # Some of `failed_tasks` have succeeded since, so each is read again.
    tasks = (job for job in map(jobs.at, runner.failed_tasks) if job and job.attempts >= FAILURES_MIN)
    for job, namespace, mount in _one_per_system(view, tasks):
        title = f"A rotation or other task of {namespace}{mount.path} fails ({job.name})"
        is_connection = mount.type == "database" and job.target  # There, the target is the name of a connection.
        settings = f"{mount.path}config/{job.target}" if is_connection else f"sys/mounts/{mount.path}tune"
        yield Problem(Check.ROTATION.label, title, job.error, namespace=namespace, subject=settings)


def _one_per_system(view: StateView, jobs: Iterable[Job]) -> Iterator[tuple[Job, str, Mount]]:
    """Yield one job for each mount and external system (`Job.target`), with its namespace's path and its mount."""
    by_system = {(each.mount_uuid, each.target): each for each in jobs}
    for job in by_system.values():
        owner = view_of_mount(view, job.mount_uuid)
        if owner.is_sealed:  # A sealed namespace's jobs just wait.
            continue
        if mount := mount_of(owner, job.mount_uuid):
            yield job, owner.namespace.path, mount


def counted_failures(metrics: Metrics) -> Iterator[Problem]:
    """Yield the failing login providers and webhooks."""
    for path, count in metrics.provider_failures.values.items():
        if count >= FAILURES_MIN:
            cause = "The last calls to its provider have failed. The next successful call ends this fault."
            yield Problem(Check.PROVIDER.label, f"Logins at {path} fail", cause, subject=f"{path}config")
    failures = metrics.webhook_failures.values
    for label, lag_seconds in metrics.webhook_lag.values.items():
        # The lag is how long an event has waited. After repeated failures, any waiting event is a problem.
        is_failing = failures[label] >= FAILURES_MIN
        tolerated_seconds = 0 if is_failing else WEBHOOK_LAG_SECONDS_MAX
        if lag_seconds > tolerated_seconds:
            namespace, _, name = label.rpartition("/")
            title = f"The webhook {label} does not deliver"
            path = f"sys/events/webhooks/{name}/status"
            cause = f"An event has waited for {lag_seconds:.0f} seconds, and {failures[label]} attempts have failed."
            yield Problem(Check.WEBHOOK.label, title, cause, namespace=namespace, subject=path)


def overdue_secrets(counts: Mapping[str, int]) -> Iterator[Problem]:
    """Yield a problem for each of the namespaces with the most overdue secrets."""
    for namespace, count in Counter(counts).most_common(NAMESPACES_MAX):
        title = f"Secrets in {namespace or 'the root namespace'} have expired, or are overdue for rotation"
        cause = f"The last count found {count}. The next follows after the `metrics_interval` of the reports."
        yield Problem(Check.OVERDUE.label, title, cause, namespace=namespace)
