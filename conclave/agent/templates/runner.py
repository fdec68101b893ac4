"""Renders each template when one of its inputs changes, and delivers the output to its file or to the child program.

An *input* is something that a template reads, such as a secret. A `Query` names it, and `sources.py` keeps it current. A
`FileTemplate` is delivered to its file, and may have a command that runs after each change. An `EnvTemplate` is delivered to
an environment variable of the child program.

Templates are independent: one that fails or waits for a secret does not hold back the others. All of them are rendered in
one thread, by `Templates.step`. Times are those of `time.time`.
"""

import logging
import os
import time
from pathlib import Path
from typing import override

from conclave.agent import files
from conclave.agent.auth.auto_auth import AutoAuth
from conclave.agent.config import Config, EnvTemplate, FileTemplate, Wait
from conclave.agent.errors import AgentError
from conclave.agent.metrics import Metrics
from conclave.agent.templates.programs import Child, Commands
from conclave.agent.templates.queries import Query
from conclave.agent.templates.rendering import Rendering
from conclave.agent.templates.sources import Sources, Unavailable
from conclave.agent.threads import NEVER, Worker
from conclave.client.errors import CommandError
from conclave.formats.backoff import backoff_seconds

log = logging.getLogger(__name__)


class _Job:
    """A template and its progress.

    Attributes:
        used: the queries of the last successful rendering, and of the failed ones since.
        is_delivered: whether the output has reached its file or variable at least once.
        due_at: the time of the next rendering; 0 for at once, `NEVER` if none is scheduled.
        deadline: the limit from `wait.max`, beyond which further changes cannot postpone `due_at`.
    """

    def __init__(self, settings: FileTemplate | EnvTemplate) -> None:
        self.settings = settings
        self.target = settings.destination if isinstance(settings, FileTemplate) else settings.name
        self.text = files.read_text(settings.source) if settings.source else settings.contents
        self.used: set[Query] = set()
        self.is_delivered = False
        self.failures = 0
        self.due_at = 0.0
        self.deadline = NEVER

    def needs_restoring(self, *, may_run_command: bool) -> bool:
        """Tell whether the destination was deleted, and no rendering is scheduled yet."""
        settings = self.settings
        if not isinstance(settings, FileTemplate):
            return False
        has_command = bool(settings.command or settings.exec)
        if has_command and not may_run_command:
            return False
        is_idle = self.is_delivered and self.due_at == NEVER
        return is_idle and not os.access(self.target, os.F_OK)

    def note_change(self, now: float) -> None:
        """Schedule a rendering: when the inputs were quiet for `wait.min`, but after `wait.max` at the latest."""
        wait = Wait()  # A variable, or a file that was never delivered, is rendered without a delay.
        if isinstance(self.settings, FileTemplate) and self.is_delivered:
            wait = self.settings.wait
        max_seconds = wait.max_seconds or 4 * wait.min_seconds
        self.deadline = min(self.deadline, now + max_seconds)
        self.due_at = min(now + wait.min_seconds, self.deadline)


class Templates(Worker):
    """All templates of the configuration.

    Raises:
        AgentError: a source file cannot be read.
    """

    def __init__(
        self,
        config: Config,
        auth: AutoAuth,
        sources: Sources,
        commands: Commands,
        child: Child | None,
        metrics: Metrics,
    ) -> None:
        super().__init__()
        self._jobs = [*map(_Job, config.template), *map(_Job, config.env_template)]
        self._exits_on_failure = config.template_config.exit_on_retry_failure
        self._runs_once = config.exit_after_auth
        self._restore_seconds = config.template_config.static_seconds
        self._restore_at = 0.0  # when a deleted file with a command may next be restored
        self._auth = auth
        self._sources = sources
        self._commands = commands
        self._child = child
        self._metrics = metrics
        self._variables: dict[bytes, bytes] = {}  # the output of each `EnvTemplate`, by its variable's name
        self._are_delivered = False
        # A new token, or an event about an input, starts a step at once.
        auth.followers.append(self.wake)
        sources.followers.append(self.wake)

    @property
    def is_complete(self) -> bool:
        """Whether every template was rendered, and their commands have finished."""
        return self._are_delivered and self._commands.is_idle

    @override
    def step(self) -> float:
        if not self._auth.token:
            return NEVER
        self._schedule(self._sources.refresh())
        updated = self._render_due()
        self._commands.add([each for each in updated if isinstance(each, FileTemplate)])
        self._sources.keep_only({query for job in self._jobs for query in job.used})
        if self._exits_on_failure:
            fault = self._sources.exhausted_error
            if fault:
                raise AgentError(fault)
        self._are_delivered = all(job.is_delivered for job in self._jobs)
        if self._child and self._are_delivered and updated:
            self._child.set_variables(dict(self._variables))
        return min(self._sources.due_at, self._restore_at, *(job.due_at for job in self._jobs))

    def _schedule(self, changed: set[Query]) -> None:
        """Schedule each template that uses a changed input, or whose file was deleted."""
        # A command may remove its file on purpose. Restoring that file at once would run the command again, in a loop.
        # So files with a command are restored only once per `static_secret_render_interval`.
        may_run_command = time.time() >= self._restore_at
        if may_run_command:
            self._restore_at = time.time() + self._restore_seconds
        for job in self._jobs:
            if job.used & changed or job.needs_restoring(may_run_command=may_run_command):
                job.note_change(time.time())

    def _render_due(self) -> list[FileTemplate | EnvTemplate]:
        """Render the templates that are due; return those whose output changed."""
        updated = []
        for job in self._jobs:
            if time.time() < job.due_at:
                continue
            if self._render(job):
                updated.append(job.settings)
        return updated

    def _render(self, job: _Job) -> bool:
        """Render and deliver a template; return whether its output changed."""
        job.due_at = job.deadline = NEVER
        rendering = Rendering(job.settings, job.text, self._sources.get)
        try:
            output = rendering.render()
            has_changed = rendering.write_side_files()
            has_changed |= self._deliver(job.settings, output)
        except (Unavailable, CommandError) as error:
            job.used |= rendering.used  # the last good output still needs its leases
            # `Unavailable` is no failure of the template: an input has no result yet, and `Sources` fetches it again.
            if isinstance(error, CommandError):
                # A template that does not parse never will, so with `exit_after_auth` the agent exits instead of retrying.
                self._fail(job, error, is_fatal=self._runs_once and not rendering.is_parsed)
            return False
        job.used = rendering.used
        job.is_delivered = True
        job.failures = 0
        if has_changed:
            self._metrics.count("template.rendered")
            log.info("rendered", extra={"target": job.target})
        return has_changed

    def _deliver(self, to: FileTemplate | EnvTemplate, output: bytes) -> bool:
        """Write the file, or keep the variable for `step` to pass on; return whether the output changed."""
        if isinstance(to, FileTemplate):
            path = Path(to.destination)
            return files.write(
                path,
                output,
                to.perms,
                to.user,
                to.group,
                creates_directories=to.create_dest_dirs,
                keeps_backup=to.backup,
            )
        if b"\0" in output:
            raise AgentError("an environment variable cannot hold a zero byte")
        before = self._variables.get(to.name.encode())
        self._variables[to.name.encode()] = output
        return output != before

    def _fail(self, job: _Job, error: CommandError, *, is_fatal: bool) -> None:
        """Schedule another attempt after a failed rendering, or raise `AgentError`, which ends the agent."""
        self._metrics.count("template.failure")
        is_essential = isinstance(job.settings, EnvTemplate) or job.settings.error_fatal
        if is_fatal or (self._exits_on_failure and is_essential):
            raise AgentError(f"{job.target}: {error}")
        job.failures += 1
        job.due_at = time.time() + backoff_seconds(job.failures)
        log.error("cannot render", extra={"target": job.target, "reason": str(error)})
