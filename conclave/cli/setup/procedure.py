"""Decides what a run of `setup` has to do. Once a node has a cluster's data, no run writes its configuration.

A run founds a new cluster, joins one (-join), or starts an empty node for a restore (-empty). Any run can be interrupted and
repeated, so `Progress` (`conclave/setup/progress.py`) records the node's stage:

    EMPTY          setup has not initialised a cluster here, and no join is complete
    INITIALIZING   the first node is being initialised; nobody has its keys yet, so a repeat sets its data aside
    KEYS_SHOWN     the operator has the keys, so the data must stay; an administrator has yet to replace the root token
    MEMBER         the setup is complete

A joining node goes from EMPTY straight to MEMBER. It has `progress.admission` once the cluster has accepted its invitation.
"""

from contextlib import ExitStack
from pathlib import Path

from conclave.cli.command import Call
from conclave.cli.output import show_document
from conclave.cli.setup import answers, founding, joining, report
from conclave.cli.setup.keys import Handover
from conclave.cli.setup.node import Node
from conclave.client.errors import CommandError, ServerError
from conclave.client.named_servers import NamedServers
from conclave.server.diagnose.machine import write_problem
from conclave.setup import checks, data, files
from conclave.setup.machine import Directory, Machine, Systemd
from conclave.setup.progress import Stage


def run(call: Call) -> None:
    answers.check_flags(call)
    with ExitStack() as stack:
        node = Node(call, _machine(call), stack)
        progress = node.progress
        checks.require_no_other_node(node.machine, progress)
        # An earlier run was interrupted after it wrote -keys-file, but before it saved the stage.
        if progress.stage is Stage.INITIALIZING and progress.has_written(Path(progress.keys_file)):
            progress.stage = Stage.KEYS_SHOWN
        if call.flags.boolean("dry-run"):
            _show_files(node)
        elif problem := write_problem(NamedServers(call.environment).root, creates_directories=True):
            raise CommandError(f"The login cannot be stored: {problem}. Set HOME.")
        elif _has_cluster(node):
            _compare_flags(node)
            node.start()
            # The number of key shares and their threshold come from the server, so it must be running.
            _compare_key_flags(node)
            _finish(node, call.flags.text("invitation-file"))
        elif call.flags.boolean("join"):
            joining.join(node)
            _finish(node)
        elif call.flags.boolean("empty"):
            _start_empty(node)
        else:
            founding.found(node)


def _machine(call: Call) -> Machine:
    if directory := call.flags.text("dir"):
        return Directory(Path(directory).expanduser().resolve(), call.environment)
    machine = Systemd()
    if not call.flags.boolean("dry-run"):
        machine.require()
    return machine


def _has_cluster(node: Node) -> bool:
    """Tell whether the node has data that must stay."""
    if node.progress.stage is Stage.INITIALIZING or not data.entries(node.machine):
        return False
    # The operator may have changed the address in the configuration. Adopt it before any request goes to the server.
    node.follow_address()
    if data.has_cluster(node.machine):
        return True
    try:  # The newest data may be only in the log, so start the server, and ask it.
        node.start()
    except ServerError:
        # In a later stage than EMPTY, the node is known to have had a cluster, so its data must not be treated as unused.
        if node.progress.stage is not Stage.EMPTY:
            raise
        return False
    status = node.status()
    # A node that only waits to join also calls itself initialised. It may need another invitation or seal.
    is_waiting = status["sealed"] and node.progress.admission is not None
    return bool(status["initialized"]) and not is_waiting


def _compare_flags(node: Node) -> None:
    """Reject or warn of flags that differ from the setup of a node that already has a cluster."""
    call = node.call
    progress = node.progress
    flags = node.call.flags
    if flags.text("address") and answers.address_of(flags.text("address")) != (progress.host, progress.port):
        raise CommandError(
            f"This node is already set up, at {progress.address}. Nothing is changed.\nTo move it, stop the server, change "
            f"api_addr, cluster_addr and the listener's addresses in {node.machine.config_file}, and repeat this."
        )
    if flags.boolean("join") and not progress.admission:
        raise CommandError(f"This node already has a cluster of its own. Nothing is changed.\n{_how_to_empty(node)}")
    for flag in ("join", "empty"):
        if flags.boolean(flag) and progress.stage is Stage.MEMBER:
            call.warn(f"Warning: -{flag} has no effect, because this node has a cluster's data.\n{_how_to_empty(node)}")
    if progress.stage is Stage.EMPTY and flags.text("admin"):
        raise CommandError("This node has a cluster that setup did not initialise. Nothing is changed.")
    if not set(answers.names_of(flags.strings("name"))) <= set(progress.names):
        call.warn("Warning: -name has no effect now; see `conclave operator tls -h`.")
    if progress.stage is Stage.MEMBER and flags.text("admin").lower() not in ("", progress.admin):
        call.warn("Warning: -admin has no effect now; add users at auth/userpass/users/.")
    # These flags name the files of the seal and of TLS, which setup copies into the configuration.
    for flag in filter(flags.text, answers.FILE_FLAGS):
        if not answers.is_installed(call, node.machine, flag):
            call.warn(
                f"Warning: -{flag} has no effect now, and differs from the configuration in {node.machine.config}."
            )


def _compare_key_flags(node: Node) -> None:
    """Warn of flags for the key shares that differ from the existing cluster.

    A password and PGP keys cannot be compared, and a script repeats them in each run. So they are only reported as skipped.
    """
    call = node.call
    flags = node.call.flags
    status = node.status()
    for flag, number in (("key-shares", status["n"]), ("key-threshold", status["t"])):
        if flags.is_given(flag) and flags.integer(flag) != number:
            call.warn(f"Warning: -{flag} has no effect now; see `conclave operator rekey -h`.")
    if flags.text("keys-file") and str(Path(flags.text("keys-file")).expanduser().resolve()) != node.progress.keys_file:
        call.warn("Warning: -keys-file is not written, because the keys are handed over only once.")
    is_founding_unfinished = bool(node.progress.root_token)  # The administrator may still need the password.
    if not is_founding_unfinished:
        for flag in filter(flags.text, ("password-file", "pgp-keys")):
            call.warn(f"Skipped -{flag}, which only a new cluster uses.")


def _how_to_empty(node: Node) -> str:
    return f"To give up its data, stop the server, move the content of {node.machine.data} away, and repeat this."


def _finish(node: Node, invitation_file: str = "") -> None:
    """Unseal a running node, do the steps that remain, and print the result.

    `progress.root_token` is still set if the founding was interrupted, and `progress.key_pem` until a join is complete.
    """
    if node.status().get("removed_from_cluster"):
        raise CommandError(
            "This node was removed from its cluster. It can join again only without its data, and with a new invitation."
        )
    progress = node.progress
    unseal_command = node.command("operator unseal")
    is_unsealed = node.unseal()
    # `admission` stays after a join. So the cluster is compared with the inviting one only while the join is incomplete, or
    # if -join is repeated. The inviting members are those in `invitation_file`, or else those of the admission.
    checks_cluster = progress.admission and (progress.key_pem or node.call.flags.boolean("join"))
    if is_unsealed and checks_cluster and joining.is_in_other_cluster(node, invitation_file):
        raise CommandError(f"This node is in another cluster than the one that has invited it.\n{_how_to_empty(node)}")
    if progress.root_token:
        if not is_unsealed:
            raise CommandError(f"There is no administrator yet. Run `{unseal_command}`, and repeat this command.")
        founding.replace_root_token(node)
    elif is_unsealed and (progress.key_pem or progress.stage is not Stage.MEMBER):
        # The node has joined, or got its data without setup. It counts as a member as soon as it knows a leader.
        node.wait("find its leader", lambda: node.client().fetch("GET", "sys/leader").get("leader_address"))
        progress.key_pem = progress.invitation = ""
        node.save(Stage.MEMBER)
    report.show(node)


def _start_empty(node: Node) -> None:
    """Start a node without a cluster, for a restore, and forget any founding or join that an earlier run has begun."""
    machine = node.machine
    progress = node.progress
    answers.take_address(node.call, progress)
    given = answers.take_files(node.call, machine, progress)
    # If an interrupted run has left a cluster whose keys nobody has, this sets its data aside.
    founding.abandon(node)
    progress.admission = None
    progress.invitation = ""
    progress.root_token = ""
    # Unless the server already runs with these files, stop it (`clear`), and then write them and start it (`install`).
    if not node.runs_with(given):
        node.clear()
        node.install(given)
    report.show(node)


def _show_files(node: Node) -> None:
    """Print the files that a run would write, for -dry-run."""
    call = node.call
    machine = node.machine
    progress = node.progress
    texts: dict[str, str] = {}
    if progress.stage >= Stage.KEYS_SHOWN and data.entries(machine):
        call.warn("This node is already set up, so no file would be written.")
    else:
        if not call.flags.boolean("join"):
            answers.take_address(call, progress)
            Handover(node)  # only to check the flags for the key shares
        elif joining.take_invitation(node):
            # The invitation is new: no earlier run has accepted it. Only accepting it would fetch the cluster's settings.
            call.warn("The invitation stays unused, so these files lack the cluster's addresses and seal.")
        given = answers.take_files(call, machine, progress)
        for file in files.writable([files.configuration(machine, progress), *given], progress):
            texts[str(file.path)] = "(not shown: it may hold a secret)\n" if file.is_secret else file.content.decode()
        texts |= {str(path): text for path, text in machine.service_files() if not path.exists()}
        try:
            checks.before_changes(machine, progress, are_ports_own=bool(progress.written))
        except CommandError as error:
            call.warn(f"Warning: {error}")
    if not show_document(call, {"changed": False, "files": texts}):
        call.out("\n".join(f"==> {path}\n{text}" for path, text in texts.items()), end="")
