"""`kubernetes setup`: prepares the vault for the plugins of kube-apiserver, and prints what the control plane needs.

There are two plugins: the *signer* signs the tokens of service accounts, and *kms* encrypts Secrets. This file turns the
flags into a `Plan`, and prints the result. `conclave/kubernetes/setup/` does the work.
"""

from pathlib import Path, PurePosixPath
from typing import Final

import conclave
from conclave.cli.command import FORMAT, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import show_document
from conclave.client.errors import EXIT_OK, UsageError
from conclave.formats.durations import NANOSECONDS
from conclave.formats.text import clean_value, read_file
lazy from conclave.formats.pem import certificates
lazy from conclave.kubernetes.setup.keys import public_keys
lazy from conclave.kubernetes.setup.plan import Plan, Plugin, Report
lazy from conclave.kubernetes.setup.running import Result, set_up

_CONFIG_DIRECTORY: Final = "/etc/conclave-kubernetes"
"""Not /etc/conclave: a server on the same machine would read the plugins' files as its own."""


@command(
    "kubernetes setup [options]",
    Flag("signer", "Set up the signer of service account tokens.", Kind.BOOLEAN),
    Flag("kms", "Set up the encryption of Secrets.", Kind.BOOLEAN),
    Flag(
        "name", "The Kubernetes cluster's name. Policies and roles are NAME-signer and NAME-kms.", default="kubernetes"
    ),
    Flag("output-dir", "Also save the files in this directory, with the plugins' credentials."),
    Flag(
        "issuer", "The API server's --service-account-issuer; https://kubernetes.default.svc.cluster.local by default."
    ),
    Flag("max-token-ttl", "The longest lifetime of any token; 24h by default.", Kind.DURATION),
    Flag("old-public-key", "An existing cluster's --service-account-key-file. Can be repeated.", Kind.STRINGS),
    Flag("algorithm", "RS256, ES256, ES384 or ES512. By default that of -old-public-key, or else ES256."),
    Flag("signer-mount", "Path of the signer's engine; NAME-signer by default."),
    Flag("signer-listen", "host:port for the signer's health and metrics; none by default."),
    Flag("kms-mount", "Path of the transit engine.", default="transit"),
    Flag("kms-key", "Name of the transit key; NAME by default."),
    Flag("kms-listen", "host:port for the KMS plugin's health and metrics; none by default."),
    Flag("auth", "How the plugins log in: approle or cert.", default="approle"),
    Flag("auth-mount", "Path of the auth method of -auth; its type by default."),
    Flag("plugin-ca", "For -auth=cert: file with the CA of the plugins' client certificates."),
    Flag("plugin-address", "A node's URL for the plugins; all members by default. Can be repeated.", Kind.STRINGS),
    Flag("deploy", "How the plugins run: static-pod or systemd.", default="static-pod"),
    Flag("image", "The image of the static pods; conclave with this version's tag by default."),
    Flag("program", "Path of conclave in the systemd units.", default="/opt/conclave/bin/conclave"),
    Flag("config-dir", f"The files' directory on the control plane; -output-dir by default, or {_CONFIG_DIRECTORY}."),
    Flag("socket-dir", "The sockets' directory on the control plane.", default="/run/conclave-kubernetes"),
    Flag(
        "state-dir",
        "The directory of the signer's public keys on the control plane.",
        default="/var/lib/conclave-kubernetes",
    ),
    Flag("overwrite", "Reset policies, roles and files that differ. Keys and signing rules always stay.", Kind.BOOLEAN),
    FORMAT,
)
def setup(call: Call) -> int:
    """Prepare the vault to sign a Kubernetes cluster's tokens and to encrypt its Secrets.

    The plugins are `kubernetes signer` and `kubernetes kms`. This creates their mounts, keys, policies and roles, and a
    signing rule that allows all service accounts. It prints the flags of kube-apiserver, the EncryptionConfiguration, the
    plugins' configuration, and static pods or systemd units. Without -signer and -kms, it sets up both. Only -output-dir
    creates credentials, as files with mode 0600.

    It is safe to repeat: what exists is kept, with a warning if it differs.

    The vault must not run inside the cluster that it serves. The command warns if it finds signs of that.

        $ conclave kubernetes setup -output-dir=/etc/conclave-kubernetes
        $ conclave kubernetes setup -signer -issuer=https://kubernetes.default.svc -old-public-key=sa.pub -deploy=systemd
    """
    if call.format not in {"table", "json", "yaml"}:
        raise UsageError("-format must be table, json or yaml")
    output = Path(call.flags.text("output-dir")).absolute() if call.flags.text("output-dir") else None
    plan = _plan(call, output)
    report = Report()
    _reject_unused(call, plan)
    try:
        with doing("Error setting up Kubernetes"):
            result = set_up(call.client.replaced(wrap_ttl=""), plan, output, call.environment, report)
        _show(call, result, report)
    finally:  # After a failure, too, the operator must learn what was already changed.
        for change in report.changes:
            call.warn(change)
        for warning in report.warnings:
            call.warn(f"WARNING! {warning}")
    return EXIT_OK


def _plan(call: Call, output: Path | None) -> Plan:
    flags = call.flags

    def text(flag: str, default: str = "") -> str:
        return clean_value(flags.text(flag)) or default

    name = text("name")
    ca_file = flags.text("plugin-ca")
    signer = Plugin(
        kind="signer",
        role=f"{name}-signer",
        mount=text("signer-mount", f"{name}-signer").strip("/"),
        listen=text("signer-listen"),
    )
    kms = Plugin(
        kind="kms",
        role=f"{name}-kms",
        mount=text("kms-mount").strip("/"),
        key=text("kms-key", name),
        listen=text("kms-listen"),
    )
    old_keys: list[str] = []
    for file in flags.strings("old-public-key"):
        old_keys += public_keys(read_file(Path(file)), file)
    if text("algorithm") not in {"", "RS256", "ES256", "ES384", "ES512"}:
        raise UsageError("-algorithm must be RS256, ES256, ES384 or ES512")
    return Plan(
        name=name,
        signer=signer if _is_selected(call, "signer", other="kms") else None,
        kms=kms if _is_selected(call, "kms", other="signer") else None,
        issuer=text("issuer"),
        algorithm=text("algorithm"),
        token_seconds_max=_token_seconds_max(call),
        old_keys_pem=tuple(dict.fromkeys(old_keys)),
        auth=text("auth"),
        auth_mount=text("auth-mount", text("auth")).strip("/").removeprefix("auth/"),
        addresses=tuple(clean_value(address).rstrip("/") for address in flags.strings("plugin-address")),
        deploy=text("deploy"),
        image=text("image", f"conclave:{conclave.__version__}"),
        program=text("program"),
        config_directory=PurePosixPath(text("config-dir", str(output.resolve() if output else _CONFIG_DIRECTORY))),
        socket_directory=PurePosixPath(text("socket-dir")),
        state_directory=PurePosixPath(text("state-dir")),
        overwrites=flags.boolean("overwrite"),
        plugin_ca_pem=certificates(read_file(Path(ca_file)), f"-plugin-ca {ca_file}") if ca_file else "",
    )


def _token_seconds_max(call: Call) -> int:
    """Return -max-token-ttl in seconds. 0 stands for "not given", so a given value is at least 1."""
    if not call.flags.is_given("max-token-ttl"):
        return 0
    return max(call.flags.integer("max-token-ttl") // NANOSECONDS, 1)


def _is_selected(call: Call, plugin: str, other: str) -> bool:
    """Tell whether a plugin is set up. Without its own flag it is, unless the flag of the other plugin is set."""
    if call.flags.is_given(plugin):
        return call.flags.boolean(plugin)
    return not call.flags.boolean(other)


def _reject_unused(call: Call, plan: Plan) -> None:
    if not plan.plugins:
        raise UsageError("-signer and -kms are both false, so there is nothing to set up")
    if not plan.signer:
        signer_flags = ("issuer", "algorithm", "max-token-ttl", "old-public-key", "signer-mount", "signer-listen")
        _reject_given(call, *signer_flags, needed="-signer")
    if not plan.kms:
        _reject_given(call, "kms-mount", "kms-key", "kms-listen", needed="-kms")
    if plan.auth != "cert":
        _reject_given(call, "plugin-ca", needed="-auth=cert")
    if plan.deploy != "static-pod":
        _reject_given(call, "image", needed="-deploy=static-pod")
    if plan.deploy != "systemd":
        _reject_given(call, "program", needed="-deploy=systemd")


def _reject_given(call: Call, *names: str, needed: str) -> None:
    for name in names:
        if call.flags.is_given(name):
            raise UsageError(f"-{name} has no effect without {needed}")


def _show(call: Call, result: Result, report: Report) -> None:
    document = {"apiserver_flags": result.apiserver_flags, "files": result.files, "next_steps": result.next_steps}
    if show_document(call, document | {"changes": report.changes, "warnings": report.warnings}):
        return
    call.out("\n".join(["==> Flags of kube-apiserver", "", *result.apiserver_flags, ""]))
    for name, text in result.files.items():
        call.out(f"==> {name}\n\n{text}")
    call.out("==> Next steps\n")
    for number, step in enumerate(result.next_steps, 1):
        call.out(f"{number}. {step}")
    call.out("")
