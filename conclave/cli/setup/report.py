"""The result of `setup`: what the operator must keep, and the next command.

`node.progress` is what `setup` remembers between its runs (`setup/progress.py`). It has an `admission` if the node was
invited into an existing cluster, and an `admin`, the name of the first administrator, if `setup` has founded a cluster.
"""

from typing import Any

from conclave.cli.output import show_document
from conclave.cli.setup.node import Node
from conclave.config.addresses import join


def document(node: Node) -> dict[str, Any]:
    """Return the result for `-format=json`. This also registers the node as a named server (`conclave servers`)."""
    progress = node.progress
    status = node.status()
    authority = node.client().read("sys/tls/ca") if progress.is_tls_managed and status["initialized"] else None
    if not status["initialized"]:
        next_command = node.command("backup restore", "URL")
    elif status["sealed"]:
        next_command = node.command("operator unseal", "-migrate" if status.get("migration") else "")
    elif progress.admission:
        next_command = "conclave status -cluster"
    else:
        next_command = node.command("operator invite", "ADDRESS...")
    return {
        "changed": node.is_changed,
        "address": progress.address,
        "server": node.register(),
        "initialized": status["initialized"],
        "sealed": status["sealed"],
        "admin": progress.admin,
        "config": str(node.machine.config),
        "ca_cert": progress.ca_file,
        "ca_fingerprint": authority.data["fingerprint"] if authority and authority.data else "",
        "next_command": next_command,
    }


def show(node: Node) -> None:
    call = node.call
    progress = node.progress
    found = document(node)
    if found["sealed"]:
        for warning in node.status().get("warnings", ()):
            call.warn(f"Warning: {warning}")
    if show_document(call, found):  # It has printed JSON or YAML.
        return
    if not found["initialized"]:
        state = "empty"
    elif found["sealed"]:
        state = "sealed"
    else:
        state = "ready"
    outcome = "Success!" if node.is_changed else "Nothing is changed."
    call.out(f"{outcome} The node at {progress.address} is {state}.\n")
    is_founder = progress.admin and not progress.admission
    if is_founder and found["initialized"]:
        _show_what_to_keep(node, found["ca_fingerprint"])
    if not progress.is_tls_managed:
        call.out(f"To renew the certificate, replace tls.pem and tls-key.pem in {node.machine.config}.\n")
    where = ", where you are logged in" if progress.admission and state == "ready" else ""
    call.out(f"Next{where}: {found['next_command']}")


def _show_what_to_keep(node: Node, fingerprint: str) -> None:
    call = node.call
    progress = node.progress
    status = node.status()
    threshold = status["t"]
    call.out("Keep:")
    if status.get("recovery_seal"):
        call.out("* The seal's key. Without it, the data and its backups are lost.")
        call.out(f"* The recovery keys, each with another person. A new root token needs {threshold}.")
    else:
        call.out(f"* The key shares, each with another person. A node needs {threshold} after each start.")
        call.out("  With fewer, the data and its backups are lost.")
    if progress.keys_file:
        call.out(f"  They were written to {progress.keys_file}. Move that file off this machine.")
    call.out(f"* The password of {progress.admin}, for {progress.address}/ui/ and for:")
    call.out("    " + node.command("login", f"-method=userpass username={progress.admin}"))
    if fingerprint:
        host = next((name for name in progress.names if "*" not in name), progress.host)
        call.out("* The CA's fingerprint, for clients:")
        call.out(f"    conclave servers add prod https://{join(host, progress.port)} -ca-fingerprint={fingerprint}")
    call.out("")
