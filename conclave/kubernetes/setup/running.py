"""One run of `conclave kubernetes setup`, which prepares a vault for the plugins of kube-apiserver.

The *plugins* are the signer of service account tokens and the KMS plugin. A `Plan` has the operator's choices. The run
creates what the plugins need on the server, renders their files, and lists the steps that are left to the operator.

The plugins' credentials are created only if there is an output directory to save them in. They are never in the `Result`.
"""

from collections.abc import Mapping
from functools import partial
from pathlib import Path

from msgspec import Struct

from conclave.client.api import Client
from conclave.kubernetes.setup import manifests
from conclave.kubernetes.setup.directory import Directory
from conclave.kubernetes.setup.location import locate
from conclave.kubernetes.setup.plan import Plan, Plugin, Report, check
from conclave.kubernetes.setup.vault import Vault


class Result(Struct, frozen=True):
    """What the control plane needs: flags, files by their names, and the operator's next steps."""

    apiserver_flags: list[str]
    files: dict[str, str]
    next_steps: list[str]


def set_up(client: Client, plan: Plan, output: Path | None, environment: Mapping[str, str], report: Report) -> Result:
    """Prepare the vault, and save the files if there is an output directory. `report` is also valid after an error.

    Raises:
        CommandError: the input is invalid, the server rejects a request, or a file cannot be written.
    """
    check(plan)
    server = locate(client, plan, environment, report)
    directory = Directory(output, report, overwrites=plan.overwrites) if output else None
    vault = Vault(client, plan, report)
    issuer = vault.prepare()  # This creates what is missing on the server.
    flags = manifests.api_server_flags(plan, issuer)
    result = Result(flags, manifests.files(plan, server), _next_steps(plan, output))
    if directory:
        _save(directory, vault, plan, result)
    return result


def _save(directory: Directory, vault: Vault, plan: Plan, result: Result) -> None:
    directory.save_flags(manifests.FLAGS_FILE, result.apiserver_flags)
    for name, text in result.files.items():
        directory.save(name, text)
    if plan.auth != "approle":
        return
    for plugin in plan.plugins:
        role_file, secret_file = manifests.credential_files(plan, plugin)
        role_id = vault.role_id(plugin)
        directory.save_credential(role_file, is_valid=role_id.__eq__, create=partial(str, role_id))
        directory.save_credential(
            secret_file, is_valid=partial(vault.knows_secret_id, plugin), create=partial(vault.new_secret_id, plugin)
        )


def _next_steps(plan: Plan, output: Path | None) -> list[str]:
    steps = [_certificate_step(plan, plugin) for plugin in plan.plugins] if plan.auth == "cert" else []
    if output is None:
        credentials = ", with the plugins' credentials" if plan.auth == "approle" else ""
        steps.append(f"Run this command again with -output-dir to save the files{credentials}.")
    steps.append(f"Put the files into {plan.config_directory} on each control-plane machine, owned by root.")
    if plan.deploy == "systemd":
        units = " ".join(f"conclave-{plugin.kind}" for plugin in plan.plugins)
        steps.append(f"Copy conclave-*.service to /etc/systemd/system, and run `systemctl enable --now {units}`.")
    else:
        steps.append(f"Load the image {plan.image} there, and copy conclave-*.yaml to /etc/kubernetes/manifests.")
    if plan.signer and not plan.old_keys_pem:
        steps.append(
            "If the cluster has tokens of a key file, keep them valid: "
            f"`conclave write {plan.signer.mount}/external-keys/old public_key=@sa.pub`."
        )
    mounts = f"{plan.socket_directory} and {plan.config_directory}" if plan.kms else plan.socket_directory
    steps.append(f"Add the flags to kube-apiserver. If it runs in a pod, mount {mounts} into it.")
    if plan.signer:
        steps.append(
            "In the same step, remove its --service-account-key-file and --service-account-signing-key-file. "
            "kube-controller-manager keeps its key file."
        )
    steps.append("With several API servers, follow the manual's order: each must read what the others sign or encrypt.")
    return steps


def _certificate_step(plan: Plan, plugin: Plugin) -> str:
    certificate, key = manifests.credential_files(plan, plugin)
    return f"Issue a client certificate with the common name {plugin.role}. Save it as {certificate}, and its key as {key}."
