"""The files for a control-plane machine: the API server's flags, the plugins' configuration, and static pods or units.

`conclave kubernetes setup` writes them for a `Plan` (`plan.py`). The API server is Kubernetes' kube-apiserver. It reaches
each of its two plugins over a Unix socket: the *signer* signs the tokens of service accounts, and *kms* encrypts Secrets.
Each plugin runs as a static pod, or as a systemd unit.

Each value is quoted for its language, so a path never becomes syntax, a variable or one of systemd's `%` specifiers. Pure.

Sources: systemd.syntax(7), systemd.service(5); Kubernetes' pages on static pods and on KMS providers.
"""

import json
from collections.abc import Mapping
from pathlib import PurePosixPath
from typing import Any, Final

from conclave.formats.documents.yaml_text import yaml_document
from conclave.kubernetes.setup.plan import Plan, Plugin, Server

FLAGS_FILE: Final = "apiserver-flags"
_ENCRYPTION_FILE: Final = "encryption-configuration.yaml"
_AUTHORITIES_FILE: Final = "ca.pem"
_NODE_CRITICAL: Final = 2_000_001_000
"""The value of system-node-critical; a kubelet cannot look it up for a static pod."""

_UNIT: Final = """\
[Unit]
Description=Conclave {kind} plugin for kube-apiserver
After=network-online.target
Wants=network-online.target
Before=kubelet.service kube-apiserver.service
StartLimitIntervalSec=0

[Service]
Type=notify
# Not RuntimeDirectory: it is deleted at a stop, and an API server in a pod would keep the deleted directory.
ExecStartPre=+mkdir -p -m 0700 {directories}
ExecStart={command}
ExecReload=/bin/sh -c 'kill -HUP $MAINPID'
Restart=always
RestartSec=1
# Only the socket's owner can connect, and the API server runs as root.
User=root
CapabilityBoundingSet=
NoNewPrivileges=yes
UMask=0077
LimitCORE=0
MemorySwapMax=0
ProtectSystem=strict
ReadWritePaths={writable}
ProtectHome=read-only
PrivateDevices=yes
ProtectKernelTunables=yes
ProtectKernelModules=yes
ProtectKernelLogs=yes
ProtectControlGroups=yes
ProtectClock=yes
ProtectHostname=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX AF_NETLINK
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
LockPersonality=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallErrorNumber=EPERM

[Install]
WantedBy=multi-user.target
"""


def api_server_flags(plan: Plan, issuer: str) -> list[str]:
    """Return the flags that make kube-apiserver use the plugins."""
    flags = []
    if plan.signer:
        flags += [
            f"--service-account-issuer={issuer}",
            f"--service-account-signing-endpoint={plan.socket(plan.signer)}",
            # Otherwise each pod's token is requested with the signer's maximum lifetime. If a rule of the signer allows less,
            # that pod cannot start.
            "--service-account-extend-token-expiration=false",
        ]
    if plan.kms:
        flags.append(f"--encryption-provider-config={plan.config_directory / _ENCRYPTION_FILE}")
    return flags


def files(plan: Plan, server: Server) -> dict[str, str]:
    """Return the text of each file by its name, except for flags and credentials."""
    texts = {_ENCRYPTION_FILE: _encryption_configuration(plan.socket(plan.kms))} if plan.kms else {}
    for plugin in plan.plugins:
        texts[f"{plugin.kind}.hcl"] = _configuration(plan, server, plugin)
        if plan.deploy == "systemd":
            texts[f"conclave-{plugin.kind}.service"] = _unit(plan, plugin)
        else:
            texts[f"conclave-{plugin.kind}.yaml"] = yaml_document(_static_pod(plan, plugin)) + "\n"
    return texts | ({_AUTHORITIES_FILE: server.authorities_pem} if server.authorities_pem else {})


def credential_files(plan: Plan, plugin: Plugin) -> tuple[str, str]:
    """Return the names of the role ID and the secret ID, or of the certificate and its key."""
    if plan.auth == "cert":
        return f"{plugin.kind}.crt", f"{plugin.kind}.key"
    return f"{plugin.kind}-role-id", f"{plugin.kind}-secret-id"


def _encryption_configuration(socket: str) -> str:
    """Return the file that makes the API server encrypt Secrets with the kms plugin."""
    # The name "conclave" is stored with each Secret, so it can never change. The provider `identity` reads the Secrets that
    # were stored without encryption.
    kms = {"apiVersion": "v2", "name": "conclave", "endpoint": f"unix://{socket}", "timeout": "10s"}
    resources = [{"resources": ["secrets"], "providers": [{"kms": kms}, {"identity": {}}]}]
    document = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources}
    return yaml_document(document) + "\n"


def _configuration(plan: Plan, server: Server, plugin: Plugin) -> str:
    """Return the configuration file of a plugin. `_hcl` leaves out the settings that are "" here."""
    blocks: dict[str, Any] = {
        "vault": {
            "addresses": server.addresses,
            "namespace": server.namespace,
            "ca_cert": str(plan.config_directory / _AUTHORITIES_FILE) if server.authorities_pem else "",
            "tls_server_name": server.tls_server_name,
        },
        "auto_auth": {
            f'method "{plan.auth}"': {"mount_path": f"auth/{plan.auth_mount}", "config": _login_settings(plan, plugin)}
        },
        plugin.kind: {
            "socket": plan.socket(plugin),
            "mount": plugin.mount,
            "key": plugin.key,
            "keys_file": str(plan.state_directory / "signer-keys.json") if plugin.kind == "signer" else "",
        },
    }
    if plugin.listen:
        blocks['listener "tcp"'] = {"address": plugin.listen, "tls_disable": True}
    return "\n".join(_hcl({name: block}) for name, block in blocks.items())


def _login_settings(plan: Plan, plugin: Plugin) -> dict[str, Any]:
    paths = [str(plan.config_directory / name) for name in credential_files(plan, plugin)]
    if plan.auth == "cert":
        certificate, key = paths
        return {"name": plugin.role, "client_cert": certificate, "client_key": key}
    role_id, secret_id = paths
    return {
        "role_id_file_path": role_id,
        "secret_id_file_path": secret_id,
        "remove_secret_id_file_after_reading": False,
    }


def _hcl(items: Mapping[str, Any], margin: str = "") -> str:
    """Return items as HCL: a mapping becomes a block, and an empty string is left out."""
    text = ""
    for name, value in items.items():
        if isinstance(value, Mapping):
            text += f"{margin}{name} {{\n{_hcl(value, margin + '  ')}{margin}}}\n"
        elif value != "":
            # After `${`, HCL would read quotes and escapes differently, so that dollar sign is written as an escape.
            quoted = json.dumps(value, ensure_ascii=False).replace("${", "\\u0024{")
            text += f"{margin}{name} = {quoted}\n"
    return text


def _arguments(plan: Plan, plugin: Plugin) -> list[str]:
    """Return the arguments of `conclave` that start a plugin."""
    # Both the kubelet and systemd expand variables in arguments, and read `$$` as `$`.
    return ["kubernetes", plugin.kind, f"-config={plan.config_directory / plugin.kind}.hcl".replace("$", "$$")]


def _writable(plan: Plan, plugin: Plugin) -> dict[PurePosixPath, str]:
    """Return the directories that a plugin writes to, each with the name of its volume in a pod."""
    state = {plan.state_directory: "state"} if plugin.kind == "signer" else {}
    return state | {plan.socket_directory: "sockets"}


def _static_pod(plan: Plan, plugin: Plugin) -> dict[str, Any]:
    """Return the manifest of a plugin's pod."""
    # The pod starts before the API server, so it uses no service account, Secret, pod network or cluster DNS.
    writable = _writable(plan, plugin)
    volumes = {plan.config_directory: "config"} | writable
    container = {
        "name": plugin.kind,
        "image": plan.image,
        "imagePullPolicy": "IfNotPresent",
        "command": ["conclave", *_arguments(plan, plugin)],
        "resources": {"requests": {"cpu": "50m", "memory": "64Mi"}},
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
            "readOnlyRootFilesystem": True,
        },
        "volumeMounts": [
            {"name": name, "mountPath": str(path), "readOnly": path not in writable} for path, name in volumes.items()
        ],
    }
    spec = {
        "automountServiceAccountToken": False,
        "containers": [container | _probe(plugin.listen)],
        "dnsPolicy": "Default",
        "enableServiceLinks": False,
        "hostNetwork": True,
        "priority": _NODE_CRITICAL,
        "priorityClassName": "system-node-critical",
        # Only the socket's owner can connect, and the API server runs as root.
        "securityContext": {"runAsUser": 0, "runAsGroup": 0, "seccompProfile": {"type": "RuntimeDefault"}},
        "volumes": [
            {
                "name": name,
                "hostPath": {"path": str(path), "type": "DirectoryOrCreate" if path in writable else "Directory"},
            }
            for path, name in volumes.items()
        ],
    }
    name = f"conclave-{plugin.kind}"
    metadata = {"name": name, "namespace": "kube-system", "labels": {"component": name, "tier": "control-plane"}}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


def _probe(listen: str) -> dict[str, Any]:
    """Return the container's field with its liveness probe; none if the plugin has no listener."""
    # /healthz does not depend on the Conclave server, so a sealed server makes the kubelet restart no plugin.
    if not listen:
        return {}
    host, _, port = listen.rpartition(":")
    # A plugin that listens on all addresses is probed on the loopback address.
    host = {"0.0.0.0": "127.0.0.1", "[::]": "::1"}.get(host, host.strip("[]"))  # noqa: S104 (only compared)
    request = {"host": host, "port": int(port), "path": "/healthz"}
    return {
        "livenessProbe": {"httpGet": request, "initialDelaySeconds": 10, "timeoutSeconds": 5, "failureThreshold": 6}
    }


def _unit(plan: Plan, plugin: Plugin) -> str:
    directories = [str(path) for path in _writable(plan, plugin)]
    return _UNIT.format(
        kind=plugin.kind,
        directories=_unit_words([path.replace("$", "$$") for path in directories]),
        command=_unit_words([plan.program, *_arguments(plan, plugin)]),
        writable=_unit_words([f"-{path}" for path in directories]),  # With "-", a missing directory is no error.
    )


def _unit_words(words: list[str]) -> str:
    """Join words for a line of a systemd unit, escaped and quoted where needed."""
    escaped = [word.replace("%", "%%").replace("\\", "\\\\").replace('"', '\\"') for word in words]
    return " ".join(f'"{word}"' if set(word) & set(" '\\;") else word for word in escaped)
