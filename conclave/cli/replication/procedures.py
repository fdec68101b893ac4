"""Pairing, switchover and promotion, as sequences of requests.

A primary writes its changes to an *archive*, in numbered *segments*, which its secondaries replay. *Pairing* makes a cluster
a secondary. A *switchover* swaps the roles of two working clusters. A *promotion* makes a secondary the primary on its own:
it writes a *claim*, a segment that makes it the archive's only writer.

A procedure keeps no state: it finds its next step in the clusters' status. So the operator can repeat it after an
interruption, and `Run` repeats it after a change of leader. All checks come before the first change.

`Run.begin` separates the checks from the changes. It stops a dry run, or one with failed checks. A procedure that finds
nothing to do never calls it. `Status` in `cluster.py` explains the fields on which the procedures decide.

`source` is the status of the primary, and `target` that of the secondary, both from the start of an attempt. In a switchover,
`source` stays that of the `old` primary, and `target` that of the `new` one, even after the roles were swapped.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final

from conclave.cli.command import Call
from conclave.cli.replication.cluster import Cluster, Status, step_seconds
from conclave.client.errors import EXIT_OK, NoResponse, OutputOnly, Rejected, ServerError, UsageError

POLL_SECONDS: Final = 0.1
RETRY_SECONDS: Final = 1.0
RETRIES_MAX: Final = 30
"""Only requests without a response count. A cluster that responds with a 5xx may be loading a base snapshot, so it gets
the whole -timeout."""
_SWITCHOVER_ROUTES: Final = (
    "primary/demote",
    "secondary/promote",
    "secondary/generate-public-key",
    "primary/secondary-token",
    "secondary/update-primary",
)


class Run:
    """One run of a procedure.

    Attributes:
        advice: what to do after a failure; empty until the checks have passed.
    """

    def __init__(self, call: Call) -> None:
        self.advice = ""
        self._call = call
        self.is_dry = call.flags.boolean("dry-run")
        self._ignores_checks = call.flags.boolean("ignore-checks")
        self._timeout_seconds = step_seconds(call)
        self._said: set[str] = set()

    @property
    def has_begun(self) -> bool:
        """Whether the checks have passed, in this attempt or an earlier one."""
        return bool(self.advice)

    def complete(self, procedure: Callable[[], None]) -> int:
        """Run a procedure. Once its checks have passed, repeat it after temporary failures."""
        retries = 0
        deadline: float | None = None
        while True:
            try:
                procedure()
            except (ServerError, KeyboardInterrupt) as error:
                if not self.has_begun:
                    raise
                if deadline is None:  # The time limit starts with the first failure.
                    deadline = time.monotonic() + self._timeout_seconds
                is_server_fault = isinstance(error, Rejected) and error.status >= 500
                is_temporary = isinstance(error, NoResponse) or is_server_fault
                if not is_temporary or retries == RETRIES_MAX or time.monotonic() > deadline:
                    self._call.warn(self.advice)
                    raise
                self.say(f"Retrying: {error.cause if isinstance(error, Rejected) else error}")
                if isinstance(error, NoResponse):
                    retries += 1
                time.sleep(RETRY_SECONDS)
            else:
                if not self.has_begun:
                    self.say("That was already so; nothing was changed.")
                return EXIT_OK

    def say(self, text: str) -> None:
        """Print a line at once, unless an earlier attempt has printed it."""
        if text not in self._said:
            self._said.add(text)
            self._call.out(text)
            self._call.stdout.flush()

    def begin(self, problems: Sequence[str] = ()) -> None:
        """End the checks, and let the changes begin.

        Raises:
            ServerError: there are problems, and -ignore-checks is not set.
            OutputOnly: this is a dry run.
        """
        if problems and not self._ignores_checks:
            listed = "".join(f"* {problem}\n" for problem in problems)
            raise ServerError(f"These checks failed:\n\n{listed}\nRemove the causes, or use -ignore-checks.")
        for problem in problems:
            self.say(f"Ignored: {problem}")
        if self.is_dry:
            raise OutputOnly("Dry run: nothing was changed.")
        # Setting the advice also makes `has_begun` true.
        self.advice = "The command has not finished. It is safe to run it again."

    def catch_up(self, secondary: Cluster, segment: int) -> None:
        """Wait until a secondary has applied a segment."""
        end = time.monotonic() + self._timeout_seconds
        while (status := secondary.status()).mode == "secondary" and status.last_remote_wal < segment:
            if status.state == "idle" or time.monotonic() > end:
                cause = status.reason or "it is still catching up"
                raise ServerError(f"{secondary.address} is at segment {status.last_remote_wal} of {segment}: {cause}")
            if status.reason:
                self.say(f"Waiting for {secondary.address}: {status.reason}")
            time.sleep(POLL_SECONDS)


def pair(run: Run, primary: Cluster, secondary: Cluster, archive: str, name: str) -> None:
    """Let a new cluster, a former primary or the secondary of a former primary follow a primary.

    `archive` and `name`, that of the pairing, are empty unless the operator has chosen them.
    """
    source, target = _statuses(primary, secondary)
    if source.mode == "secondary":
        raise ServerError(f"{primary.address} is a secondary; -address must name the primary")
    if target.mode == "primary":
        raise ServerError(
            f"{secondary.address} is a primary. A former one demotes itself once it reaches the archive. "
            "If that is lost, write force=true to its sys/replication/dr/primary/demote."
        )
    if archive and source.archive not in ("", archive):
        raise UsageError(f"{primary.address} already replicates through the archive {source.archive!r}")
    has_new_name = name not in ("", target.secondary_id)
    needs_pairing = not target.follows(source) or target.pairing_may_help or has_new_name
    if needs_pairing:
        chosen_archive = archive or source.archive or primary.only_archive()
        _check_pairing(run, primary, secondary, source, target)
        if target.follows(source):
            run.advice = f"{secondary.address} may not follow the primary until this command succeeds; run it again."
        if source.mode == "disabled":
            primary.write("primary/enable", archive=chosen_archive)
        _connect(primary, secondary, name)
    elif report := secondary.discarded():  # The response of an earlier attempt may have been lost.
        run.say(f"At {report['time']}, {secondary.address} saved its discarded writes in {report['snapshot']}")
    _confirm(run, primary, secondary)


def _check_pairing(run: Run, primary: Cluster, secondary: Cluster, source: Status, target: Status) -> None:
    _, readiness = _compare(primary, secondary)
    problems = _problems(run, secondary, readiness) + _faults(primary, source)
    if target.mode == "disabled" and len(readiness["nodes"]) > 1:
        raise ServerError(f"{secondary.address} must have a single node; add the others after pairing")
    if target.mode == "secondary":  # It rejects a primary with unrelated data.
        run.say(f"If {secondary.address} has writes that the primary lacks, it saves a snapshot and discards them.")
    else:
        run.say(f"Pairing replaces all data and tokens of {secondary.address}. Its seal and key shares stay.")
        if readiness["has_data"]:
            problems.append(f"{secondary.address} has mounts or namespaces, which would be lost")
    run.begin(problems)


def switch_over(run: Run, old: Cluster, new: Cluster, name: str) -> None:
    """Swap the roles. The promotion waits for the demotion's last segment, so no write is lost."""
    source, target = _statuses(old, new)
    if not source.cluster_id or source.cluster_id != target.cluster_id:
        raise ServerError(f"{old.address} and {new.address} are not paired")
    # An earlier attempt may have done some of the three steps: demote `old`, promote `new`, let `old` follow `new`.
    is_demoted = source.mode != "primary"
    is_promoted = target.mode == "primary"
    follows_new = source.follows(target)
    if is_demoted:
        _check_interrupted_switchover(run, old, new, source, target)
    else:
        _check_switchover(run, old, new, source, target)
    if not is_promoted:
        _demote_and_promote(run, old, new)
    if not follows_new:
        run.advice = f"{new.address} is the primary. Run the command again to let {old.address} follow it."
        _connect(new, old, name)
    _confirm(run, new, old)
    with suppress(ServerError):  # The switchover is complete.
        if sealed := new.readiness().get("sealed_namespaces"):
            run.say(f"Unseal these namespaces at {new.address}: {', '.join(sealed)}")


def _demote_and_promote(run: Run, old: Cluster, new: Cluster) -> None:
    run.advice = (
        "It may be that neither cluster serves clients. Run the command again to continue, or go back with:\n"
        f"    conclave operator replication promote -address={old.address}"
    )
    last_segment = old.write("primary/demote")["last_dr_wal"]
    run.say(f"Demoted {old.address}; its last segment is {last_segment}.")
    run.catch_up(new, last_segment)
    # The report is empty if an earlier attempt has already promoted the cluster.
    if new.promote():
        run.say(f"Promoted {new.address}; no write was lost.")


def _check_interrupted_switchover(run: Run, old: Cluster, new: Cluster, source: Status, target: Status) -> None:
    """Check a switchover whose old primary is demoted already. One that is complete does not begin again."""
    is_promoted = target.mode == "primary"
    # Until `new` is promoted, the switchover can continue only if `old` has no pairing as a secondary, no other cluster has
    # claimed the archive (`superseded`), and `new` still follows a primary (it is not "idle").
    has_other_primary = bool(source.secondary_id) or source.superseded
    if not is_promoted and (has_other_primary or target.state == "idle"):
        raise ServerError(f"{old.address} is not the primary of {new.address}")
    if run.has_begun or source.follows(target):
        return
    run.say("Continuing an interrupted switchover.")
    _say_differences(run, new)
    run.begin(() if is_promoted else _problems(run, new, new.readiness()))


def _check_switchover(run: Run, old: Cluster, new: Cluster, source: Status, target: Status) -> None:
    if not target.follows(source):
        raise ServerError(f"{new.address} does not follow {old.address}: {target.reason or 'pair them first'}")
    problems = _faults(old, source) + _faults(new, target)
    if not problems:
        run.catch_up(new, source.last_dr_wal)  # before the demotion, so that clients need not wait for it
    old_readiness, new_readiness = _compare(old, new)
    problems += _problems(run, new, new_readiness)
    if not target.reason:  # Replication works, so also check that `new` can write to the archive.
        problems += [it for it in _problems(run, new, new.readiness(tries_archive=True)) if it not in problems]
    problems += [f"the token lacks the capabilities for {path}" for path in old.forbidden(*_SWITCHOVER_ROUTES)]
    if old_readiness["cluster_version"] < new_readiness["cluster_version"]:
        problems.append(
            f"{old.address} could not follow the newer version of {new.address}; upgrade it first, "
            "and run `conclave operator upgrade finish` there"
        )
    if new.status().early_expiry_seconds:
        raise ServerError(f"{new.address} would end tokens and leases early; its replication status says what to do")
    _say_differences(run, new)
    run.say("A switchover loses no write. Requests fail between the demotion and the promotion.")
    if sealed := new_readiness.get("sealed_namespaces"):
        run.say(f"These namespaces will be sealed, and need their own key shares: {', '.join(sealed)}")
    if others := sorted(set(source.known_secondaries) - {target.secondary_id}):
        run.say(f"Pair these secondaries with {new.address} afterwards: {', '.join(others)}")
    run.begin(problems)


def promote(run: Run, cluster: Cluster, *, is_forced: bool, ignores_claim: bool) -> None:
    """Make a secondary the primary, without the former primary."""
    status = cluster.status()
    if status.mode == "disabled":
        raise ServerError(f"{cluster.address} is not a secondary")
    if status.superseded and not ignores_claim:
        raise ServerError(
            f"Another cluster has been promoted; pair {cluster.address} with it. If it is lost, use -ignore-claim."
        )
    if status.superseded:
        run.say(f"{cluster.address} keeps its own data. The writes that only the other cluster has are lost.")
    report = {}  # how far the cluster had replayed the archive; empty unless this attempt has promoted it
    if status.mode == "secondary":
        if not run.has_begun:
            _check_promotion(run, cluster, status, is_forced=is_forced or ignores_claim)
        report = cluster.promote(is_forced=is_forced, ignores_claim=ignores_claim)
        if report and status.secondary_id:
            run.say(f"Promoted with all writes until {report['last_remote_time']}.")
        if report and report["writes_may_be_lost"]:
            run.say("Accounts that the former primary created later have no lease; remove them from their systems.")
    if run.has_begun and not report:
        run.say(
            "The report of the promotion did not arrive. Check all root credentials, static roles and transit keys."
        )
    run.say(f"{cluster.address} is the primary. Send clients to it, and pair the other clusters with it.")


def _check_promotion(run: Run, cluster: Cluster, status: Status, *, is_forced: bool) -> None:
    if status.secondary_id:  # Without a pairing, as after a demotion, the cluster follows no primary.
        run.say(f"{cluster.address} has all writes until {status.last_remote_time} ({status.lag_seconds:.0f}s ago).")
        run.say("Later writes are lost unless it can read them from the archive. If the primary works, use switchover.")
        run.say("That includes rotations of root credentials, static roles and transit keys.")
    _say_differences(run, cluster)
    problems = []
    if status.secondary_id and status.reason and not is_forced:
        problems.append(f"{cluster.address}: {status.reason} (wait if that can pass; -force is for a lost archive)")
    try:
        tries_archive = run.is_dry and not (is_forced or problems)  # A real promotion tries its claim instead.
        problems += _problems(run, cluster, cluster.readiness(tries_archive=tries_archive))
    except Rejected as error:
        if error.status != HTTPStatus.FORBIDDEN:
            problems.append(f"{cluster.address} cannot be checked: {error.cause}")
        elif run.is_dry:
            raise
        else:  # A token that may only promote must be enough.
            run.say("Plugins and audit devices are not checked: sys/replication/dr/readiness rejects the token.")
    run.begin(problems)


def _statuses(first: Cluster, second: Cluster) -> tuple[Status, Status]:
    if first.address.rstrip("/") == second.address.rstrip("/"):
        raise UsageError("-address and the argument name the same cluster")
    return first.status(), second.status()


def _compare(primary: Cluster, secondary: Cluster) -> tuple[Any, Any]:
    """Return the readiness of each cluster for the primary's data."""
    of_primary = primary.readiness()
    try:
        of_secondary = secondary.readiness(of_primary["requirements"])
    except Rejected as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        hint = "A new token takes a moment to reach a secondary. To pair a cluster, give its own with -secondary-token."
        raise ServerError(f"{error}\n\n{hint}") from error
    if of_primary["consensus_id"] == of_secondary["consensus_id"]:
        raise UsageError(f"{primary.address} and {secondary.address} are the same cluster")
    return of_primary, of_secondary


def _problems(run: Run, cluster: Cluster, readiness: Any) -> list[str]:
    """Return the failed checks. Unhealthy nodes are only printed, because the cluster works without them."""
    if unhealthy := [name for name, node in readiness["nodes"].items() if not node["healthy"]]:
        run.say(f"These nodes of {cluster.address} are unhealthy: {', '.join(unhealthy)}")
    return [f"{cluster.address}: {problem}" for problem in readiness["problems"]]


def _say_differences(run: Run, cluster: Cluster) -> None:
    for difference in cluster.status().differences:
        run.say(f"{cluster.address}: {difference}")


def _faults(cluster: Cluster, status: Status) -> list[str]:
    """Return why a cluster's replication does not work, as a failed check; empty if it works."""
    return [f"{cluster.address}: {status.reason}"] if status.reason else []


def _connect(primary: Cluster, secondary: Cluster, name: str) -> None:
    """Create a pairing. The default name is the same in each attempt, so an unused pairing is replaced.

    The secondary generates a public key, the primary issues a token for that key, and the secondary is given the token.
    """
    status = secondary.status()
    name = name or status.secondary_id or f"cluster-{secondary.readiness()['consensus_id'][:8]}"
    # A token for a new key would revoke the current pairing, even if the secondary then cannot load the archive. So a
    # secondary that still follows under this name keeps its key.
    is_repair = name == status.secondary_id and status.follows(primary.status())
    key = secondary.write("secondary/generate-public-key", is_quiet=True, reuse=is_repair)["secondary_public_key"]
    token = primary.write("primary/secondary-token", id=name, secondary_public_key=key)["token"]
    # If the name changes, the primary must stop encrypting its keyring for the key of the former pairing.
    if name != status.secondary_id and status.follows(primary.status()):
        primary.write("primary/revoke-secondary", id=status.secondary_id)
    secondary.write("secondary/enable" if status.mode == "disabled" else "secondary/update-primary", token=token)


def _confirm(run: Run, primary: Cluster, secondary: Cluster) -> None:
    run.catch_up(secondary, primary.status().last_dr_wal)
    run.say(
        f"{primary.address} is the primary, and {secondary.address} follows it as {secondary.status().secondary_id}."
    )
