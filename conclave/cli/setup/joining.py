"""Sets up a node that joins an existing cluster with an invitation. An interrupted setup can be run again.

An *invitation* is the text from `conclave operator invite`. The node sends it to a member together with its public key, and
gets an *admission*: the cluster's addresses, CA and seal settings, and a certificate if the cluster issues them. `Progress`
is the file in which setup keeps its state between runs. It has the admission, and the invitation's digest, by which a later
run recognizes an invitation that was already accepted.

Sending an invitation binds it to the node's key. So the key is stored first, and a later run can send the invitation again.
"""

from contextlib import suppress
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from conclave.cli import reading
from conclave.cli.setup import answers
from conclave.cli.setup.founding import abandon
from conclave.cli.setup.node import Node
from conclave.client.errors import CommandError, UsageError
from conclave.crypto.server_certificates import key_pem, new_key
from conclave.formats.files import exists
from conclave.formats.pem import certificates
from conclave.formats.text import TextError
from conclave.setup import seal_files
from conclave.setup.files import File
from conclave.setup.invitation import Admission, Invitation, accept, cluster_ids
from conclave.setup.progress import digest


def join(node: Node) -> None:
    """Get an admission, install the node, and wait until it has found its cluster. It then only needs to be unsealed."""
    call = node.call
    machine = node.machine
    progress = node.progress
    # These are copies of the operator's seal and certificates. The call also sets `progress.ca_file`, and
    # `progress.is_tls_managed`, which means that the cluster must issue the node's certificate.
    files = answers.take_files(call, machine, progress)
    text = take_invitation(node)
    if text:  # a new invitation
        abandon(node)  # An interrupted run may have founded a cluster here. If so, this sets its data aside.
        node.clear()  # This stops the server of an earlier run.
        # The CA of -ca-cert takes the place of the cluster's, if the cluster has none.
        own_ca = next((certificates(file.content, "-ca-cert") for file in files if file.path.name == "ca.pem"), "")
        _accept(node, text, own_ca)
    admission = progress.admission
    assert admission is not None, "it was accepted now, or by an earlier run"
    if progress.is_tls_managed and not admission.certificate_pem:
        raise UsageError("This cluster issues no certificates. Repeat the command with -tls-cert and -tls-key.")
    if call.flags.text("tls-cert") and admission.ca_pem:
        # The members may have another CA than this node's own certificate. So the node gets one file with both CAs.
        own_ca_bytes = b"".join(file.content for file in files if str(file.path) == progress.ca_file)
        progress.ca_file = str(machine.config / "cluster-ca.pem")
        files.append(File(Path(progress.ca_file), admission.ca_pem.encode() + own_ca_bytes))
    files += _seal(node, admission)
    if not node.runs_with(files):  # A restart would discard the shares that were entered so far.
        node.clear()
        node.install(files)
    node.wait("join its cluster", lambda: node.status()["initialized"])


def take_invitation(node: Node) -> str:
    """Set the node's address, and return its invitation; "" if an earlier run has accepted it."""
    call = node.call
    progress = node.progress
    is_accepted = bool(progress.invitation)
    if source := call.flags.text("invitation-file"):
        text = reading.document(source, call.stdin)
    elif is_accepted and not call.can_prompt:
        text = ""
    else:
        question = "Invitation, or Enter for the previous one" if is_accepted else "Invitation"
        text = answers.ask(call, "invitation-file", question, is_secret=True)
    text = text.strip()
    if is_accepted and (not text or digest(text.encode()) == progress.invitation):
        return ""
    invitation = Invitation.parse(text)
    progress.host = invitation.host
    progress.port = invitation.port
    progress.invitation = ""  # The earlier invitation no longer counts. `_accept` stores the digest of this one.
    if call.flags.text("address") and answers.address_of(call.flags.text("address")) != (progress.host, progress.port):
        raise UsageError(f"The invitation is for {progress.address}, not for this -address.")
    return text


def is_in_other_cluster(node: Node, invitation_file: str) -> bool:
    """Compare an unsealed node's cluster with the one that has invited it: in this file, or else in an earlier run."""
    admission = node.progress.admission
    status = node.status()
    assert admission is not None, "only an invited node is compared"
    members = admission.api_addresses
    fingerprint = ""
    with suppress(CommandError, TextError):  # A used invitation may have been deleted.
        if invitation_file:
            invitation = Invitation.parse(reading.document(invitation_file, node.call.stdin))
            members = invitation.members
            fingerprint = invitation.fingerprint
    if found := set(cluster_ids(members, fingerprint, admission.ca_pem)):
        return status.get("cluster_id") not in found
    # Without a cluster id from a member, only the names can be compared.
    node.call.warn("Warning: no inviting member responds, so it is not checked that this node is in their cluster.")
    return status.get("cluster_name") != admission.cluster_name


def _accept(node: Node, text: str, ca_pem: str) -> None:
    progress = node.progress
    progress.key_pem = progress.key_pem or key_pem(new_key())
    node.save()
    key = load_pem_private_key(progress.key_pem.encode(), None)
    assert isinstance(key, EllipticCurvePrivateKey), "it is from `new_key`"
    progress.admission = accept(Invitation.parse(text), key, ca_pem)
    progress.invitation = digest(text.encode())
    # With a root token from an earlier run, `procedure.py` would go on to finish that run's founding.
    progress.root_token = ""
    node.save()
    node.did("The cluster accepted the invitation.")


def _seal(node: Node, admission: Admission) -> list[File]:
    """Return the files for the cluster's automatic seal; none if it has no such seal, or the node has its own file.

    An admission lacks the seal's secret settings, so the operator is asked for them. At a terminal, a file that an earlier
    run has written is replaced, so that a mistyped secret can be corrected.
    """
    call = node.call
    file = node.machine.seal_file
    kind = admission.seal_type
    if kind == "shamir" or call.flags.text("seal"):
        return []
    if exists(file) and not (call.can_prompt and node.progress.has_written(file)):
        return []
    if admission.seal_secrets and not call.can_prompt:
        lacking = ", ".join(admission.seal_secrets)
        raise UsageError(f"An invitation lacks the {kind} seal's {lacking}. Repeat the command with -seal=FILE.")
    secrets = {key: call.prompt_hidden(f"The {kind} seal's {key} (will be hidden): ") for key in admission.seal_secrets}
    return seal_files.of_cluster(node.machine, admission, secrets)
