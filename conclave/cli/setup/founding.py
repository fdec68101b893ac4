"""Sets up a cluster's first node. Nobody can log in before the keys were shown; see docs/internals/adr/0053-setup.md.

The *handover* (`keys.py`) gives the key shares to the operator. `procedure.py` explains the stages in `node.progress`.
"""

import time
from http import HTTPStatus
from pathlib import Path

from conclave.cli.setup import answers, report
from conclave.cli.setup.keys import Handover
from conclave.cli.setup.node import Node
from conclave.client.errors import CommandError, Rejected
from conclave.client.named_servers import NamedServers, login_words
from conclave.client.settings import Settings
from conclave.client.stored_token import TokenStore
from conclave.setup import data
from conclave.setup.administrator import LOGIN_TTL, POLICY, POLICY_NAME
from conclave.setup.progress import Stage


def found(node: Node) -> None:
    """Create a new cluster on this machine, hand over its key shares, and create its administrator.

    A run can be interrupted anywhere, and a cluster whose shares nobody has must never receive secrets. So the root token
    stays in memory until the handover, which saves it in `node.progress`. If a run ends before the handover is complete,
    the next run sets that cluster aside (`abandon`). If it ends later, the next run resumes with `replace_root_token`.
    """
    call = node.call
    progress = node.progress
    # This runs only on a node without a cluster's data. `admission` means that a cluster has accepted its invitation.
    if progress.stage >= Stage.KEYS_SHOWN or progress.admission:
        raise CommandError(
            "This machine belongs to a cluster, but has none of its data. Use `conclave setup -join` to join it, or "
            f"-empty to restore a backup.\nFor a new cluster, stop the server, and move {node.machine.config} "
            f"and {node.machine.data} away."
        )
    answers.take_address(call, progress)
    files = answers.take_files(call, node.machine, progress)
    handover = Handover(node)
    progress.admin = answers.admin(call, progress.admin)
    password = answers.password(call, progress.admin)
    abandon(node)
    node.clear()
    node.install(files)
    is_recovery = bool(node.status().get("recovery_seal"))  # With an automatic seal, the shares are recovery keys.
    root_token = _initialize(node, handover, is_recovery=is_recovery)
    _furnish(node, root_token)
    # With an output format such as JSON and no file for the keys, the report is printed together with the keys.
    has_printed_report = handover.perform(root_token, is_recovery=is_recovery)
    replace_root_token(node, password)
    if not has_printed_report:
        report.show(node)


def abandon(node: Node) -> None:
    """Set aside a cluster whose keys were never handed over."""
    machine = node.machine
    progress = node.progress
    if progress.stage is not Stage.INITIALIZING:
        return
    if data.entries(machine):
        data.require_unused(machine, progress)
    machine.stop()
    aside = data.set_aside(machine, progress)
    progress.root_token = progress.keys_file = ""
    node.save(Stage.EMPTY)
    node.did(f"Moved the empty cluster of an interrupted setup to {aside}. Discard any keys that it has shown.")


def _initialize(node: Node, handover: Handover, *, is_recovery: bool) -> str:
    """Initialise and unseal the node, and keep the shares in `node.shares`. Return the root token."""
    if node.status()["initialized"]:
        raise CommandError("Somebody else has initialised this node. Its data is left as it is.")
    kind = "recovery" if is_recovery else "secret"
    node.progress.initialized_at = time.time()
    node.save(Stage.INITIALIZING)
    try:
        body = {f"{kind}_shares": handover.count, f"{kind}_threshold": handover.threshold}
        created = node.client().fetch("PUT", "sys/init", body)
    except Rejected as error:
        # The request has created nothing. So any data is somebody else's, and the next run must not `abandon` it.
        if error.status == HTTPStatus.BAD_REQUEST:
            node.save(Stage.EMPTY)
        raise
    node.did("Initialised the cluster.")
    node.shares = [bytes.fromhex(each) for each in created["recovery_keys" if is_recovery else "keys"]]
    node.unseal()
    return str(created["root_token"])


def _furnish(node: Node, root_token: str) -> None:
    """Create the first mounts, the administrator's policy, and the CA if the cluster manages its own TLS."""
    root = node.client(root_token)
    node.wait("become active", lambda: root.read("sys/mounts"))
    root.write("sys/mounts/secret", {"type": "kv", "options": {"version": "2"}})
    root.write(f"sys/policies/acl/{POLICY_NAME}", {"policy": POLICY})
    config = {"listing_visibility": "unauth", "default_lease_ttl": LOGIN_TTL}
    root.write("sys/auth/userpass", {"type": "userpass", "config": config})
    node.did("Mounted secret/ and userpass/.")
    if node.progress.is_tls_managed:
        bundle = root.fetch("PUT", "sys/tls/config", {"names": list(node.progress.names)})["data"]["certificates"]
        node.wait("use its certificate", lambda: root.replaced(ca_cert="", ca_cert_text=bundle).read("sys/mounts"))
        node.wait("drop its temporary CA", lambda: Path(node.progress.ca_file).read_text("ascii") == bundle)
        node.did("Created the CA.")


def replace_root_token(node: Node, password: str = "") -> None:
    """Create the administrator, prove and store a login, and only then revoke the root token.

    The root token is the one that the handover of the keys has saved in `node.progress`. A resumed run passes no
    `password`, so the password is obtained again.
    """
    call = node.call
    progress = node.progress
    root = node.client(progress.root_token)
    node.wait("become active", lambda: node.client().fetch("GET", "sys/health", params={"standbyok": "true"}))
    try:
        root.read("auth/token/lookup-self")
    except Rejected as error:
        # "Forbidden" means that an interrupted run has already revoked the root token, so only the stage is left to save.
        if error.status != HTTPStatus.FORBIDDEN:
            raise
    else:
        progress.admin = answers.admin(call, progress.admin)
        secret = {"password": password or answers.password(call, progress.admin)}
        limits = {"token_policies": POLICY_NAME, "token_ttl": LOGIN_TTL, "token_max_ttl": LOGIN_TTL}
        root.write(f"auth/userpass/users/{progress.admin}", secret | limits)
        node.did(f"Created the administrator {progress.admin}.")
        token = node.client().fetch("PUT", f"auth/userpass/login/{progress.admin}", secret)["auth"]["client_token"]
        node.client(token).read("sys/audit")  # This path needs sudo, so the read proves the administrator's rights.
        server_name = node.register()
        store = TokenStore(call.environment, Settings(progress.address, server=server_name))
        NamedServers(call.environment).note_login(server_name, login_words("userpass", "userpass", progress.admin))
        if store.file:  # Otherwise a token helper stores tokens. It may have room for only one, which must stay.
            store.write(token)
        node.did(f"Tested the login, which lasts {LOGIN_TTL}.")
        root.write("auth/token/revoke-self")
        node.did("Revoked the root token.")
    progress.root_token = ""
    node.save(Stage.MEMBER)
