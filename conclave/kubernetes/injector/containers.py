"""Builds the two containers that run Conclave's agent in a pod. They meet the Pod Security standard "restricted".

The *init container* writes the secrets to files before the application starts, and exits. The *sidecar* runs beside the
application, and keeps the files up to date. A *native* sidecar is Kubernetes' own form of it: an init container with
`restartPolicy: Always`. Each container logs in itself, and so has its own token.

`notes` are always the pod's annotations, and `filled` drops the empty values of a mapping.
"""

import base64
import shlex
from typing import Any, Final

import jsonpatch
import msgspec
from msgspec import Struct

from conclave.kubernetes.injector.agent_config import HOME, agent_config, server_addresses, tls_settings
from conclave.kubernetes.injector.annotations import (
    PREFIX,
    WORKLOAD_IDENTITIES,
    Annotations,
    InvalidPod,
    Json,
    filled,
    invalid,
)
from conclave.sdk.body_check import is_too_deep

INIT: Final = "vault-agent-init"
SIDECAR: Final = "vault-agent"
CONFIG_DIRECTORY: Final = "/vault/configs"
INIT_HOME: Final = "/vault/init-home"
"""Where the sidecar finds the init container's token, to revoke it when the pod stops. If the init container revoked its own
token, that would also revoke the leases of the secrets that it has just written."""
CONFIG_BYTES_MAX: Final = 90 * 1024
"""The configuration is passed in an environment variable. Linux limits that to 128 KiB, and base64 adds a third."""
PATCH_OPERATIONS_MAX: Final = 64
CONTAINER_BYTES_MAX: Final = 256 * 1024
"""Each `copy` in a user's patch can double the container."""
_POD_FIELDS: Final = {"NAMESPACE": "metadata.namespace", "HOST_IP": "status.hostIP", "POD_IP": "status.podIP"}
_RESOURCES: Final = {"cpu": "cpu", "memory": "mem", "ephemeral-storage": "ephemeral"}
_SERVER_VARIABLES: Final = {
    "address": "VAULT_ADDR",
    "ca_cert": "VAULT_CACERT",
    "ca_path": "VAULT_CAPATH",
    "client_cert": "VAULT_CLIENT_CERT",
    "client_key": "VAULT_CLIENT_KEY",
    "tls_server_name": "VAULT_TLS_SERVER_NAME",
    "tls_skip_verify": "VAULT_SKIP_VERIFY",
}


class Agent(Struct, frozen=True):
    """The inputs of both containers.

    Attributes:
        notes: the pod's annotations.
        spec: the pod's `spec`, without the agent's containers.
        mounts: the `volumeMounts` that both containers get; each adds its own home directory.
        token_file: the path of the service account token; empty if there is none.
        authority_pem: the server's CA certificate; may be empty.
    """

    notes: Annotations
    spec: Json
    mounts: list[Json]
    token_file: str
    authority_pem: str


def init_container(agent: Agent) -> Json:
    """Return the container that writes the files before the application starts."""
    return _patched(_container(agent, is_init=True), agent.notes, "agent-init-json-patch")


def sidecar(agent: Agent) -> Json:
    """Return the container that keeps the files up to date."""
    notes = agent.notes
    container = _container(agent, is_init=False)
    if notes.flag("agent-native-sidecar"):
        container["restartPolicy"] = "Always"
    if _revokes_init_token(notes):
        container["volumeMounts"].append({"name": "home-init", "mountPath": INIT_HOME, "readOnly": True})
    if notes.flag("agent-revoke-on-shutdown") and not _revokes_after_agent(notes):
        script = f"/bin/sleep {notes.number('agent-revoke-grace')} && {_revocation(notes)}"
        container["lifecycle"] = {"preStop": {"exec": {"command": ["/bin/sh", "-c", script]}}}
    return _patched(container, notes, "agent-json-patch")


def _revokes_after_agent(notes: Annotations) -> bool:
    """Tell whether the tokens are revoked after the agent has exited, instead of in a preStop hook.

    A native sidecar gets SIGTERM only after the application has exited. So it outlives its hook, and would log in again.
    """
    return notes.flag("agent-revoke-on-shutdown") and notes.flag("agent-native-sidecar")


def _revokes_init_token(notes: Annotations) -> bool:
    return notes.flag("agent-revoke-on-shutdown") and notes.flag("agent-pre-populate")


def _revocation(notes: Annotations) -> str:
    """Return a command that revokes the pod's tokens. It succeeds also if one is missing, expired or already revoked.

    Each container keeps its token in its own home directory. With two servers, the command has this shape:

        for home in HOMES; do [ ! -s $home/.vault-token ] || REVOKE_AT_FIRST || REVOKE_AT_SECOND || true; done

    A chain of `||` stops at its first success. So a home without a token is skipped, the second server is tried only if
    the first fails, and `true` lets the loop go on if both fail.
    """
    settings = tls_settings(notes) | filled({"namespace": notes.text("namespace")})
    flags = [f"-{key.replace('_', '-')}={value}" for key, value in settings.items()]
    homes = f"{HOME} {INIT_HOME}" if _revokes_init_token(notes) else HOME
    revoke = " || ".join(
        f"HOME=$home /bin/vault token revoke {shlex.join([f'-address={address}', *flags])} -self"
        for address in server_addresses(notes)
    )
    return f"for home in {homes}; do [ ! -s $home/.vault-token ] || {revoke} || true; done"


def _agent_script(notes: Annotations, file: str, *, is_init: bool) -> str:
    """Return the shell command that runs the agent with a configuration file.

    Usually the agent replaces the shell (`exec`). But a native sidecar may revoke its tokens only after the agent has
    stopped, because a running agent would log in again. So the shell stays, and starts the agent in the background:

    * `wait $!` waits for the agent, whose process id is `$!`. If the agent exits by itself, its status is the container's.
    * SIGTERM interrupts that wait, and runs the trap: stop the agent, wait for its exit, revoke, and exit with success.
    * `kill` fails if the agent has just exited. Without `|| true`, the shell's option `-e` would then skip the revocation.
    """
    if is_init or not _revokes_after_agent(notes):
        return f"exec vault agent -config={file}"
    on_sigterm = f"kill $! || true; wait; {_revocation(notes)}; exit 0"
    return f"vault agent -config={file} & trap {shlex.quote(on_sigterm)} TERM; wait $!"


def _container(agent: Agent, *, is_init: bool) -> Json:
    notes = agent.notes
    if notes.text("agent-configmap"):  # The user supplies the files, so the server's settings go into variables.
        file_name = "config-init.hcl" if is_init else "config.hcl"
        script = _agent_script(notes, f"{CONFIG_DIRECTORY}/{file_name}", is_init=is_init)
        settings = {"address": server_addresses(notes)[0]} | tls_settings(notes)
        variables = {_SERVER_VARIABLES[key]: str(value) for key, value in settings.items()}
        variables["VAULT_NAMESPACE"] = notes.text("namespace")
    else:  # The configuration is generated. It arrives in a variable, and the script writes it to a file.
        file = f"{HOME}/config.json"
        script = f'echo "$VAULT_CONFIG" | base64 -d >{file}; {_agent_script(notes, file, is_init=is_init)}'
        variables = {"VAULT_CONFIG": _encoded(agent_config(notes, agent.token_file, is_init=is_init))}
    resources = {"requests": _resources(notes, "requests"), "limits": _resources(notes, "limits")}
    return filled(
        {
            "name": INIT if is_init else SIDECAR,
            "image": notes.text("agent-image"),
            "command": ["/bin/sh", "-ec"],
            "args": [script],
            "env": _environment(agent, variables),
            "volumeMounts": [{"name": "home-init" if is_init else "home-sidecar", "mountPath": HOME}, *agent.mounts],
            "resources": filled(resources),
            "securityContext": _security(agent) if notes.flag("agent-set-security-context") else {},
        }
    )


def _resources(notes: Annotations, kind: str) -> Json:
    return filled({name: notes.quantity(f"agent-{kind}-{suffix}") for name, suffix in _RESOURCES.items()})


def _encoded(config: Json) -> str:
    content = msgspec.json.encode(config)
    if len(content) > CONFIG_BYTES_MAX:
        raise InvalidPod(f"the configuration is longer than {CONFIG_BYTES_MAX} bytes: use {PREFIX}agent-configmap")
    return base64.b64encode(content).decode()


def _environment(agent: Agent, variables: dict[str, str]) -> list[Json]:
    notes = agent.notes
    has_own_ca = notes.text("ca-cert") or notes.text("ca-key")  # Despite its name, `ca-key` is a directory of CAs.
    literals = {
        "HOME": HOME,
        "VAULT_LOG_LEVEL": notes.choice("log-level", ("trace", "debug", "info", "warn", "warning", "err", "error")),
        "VAULT_LOG_FORMAT": notes.choice("log-format", ("standard", "json")),
        "VAULT_CACERT_BYTES": "" if has_own_ca else agent.authority_pem,
        "VAULT_CLIENT_TIMEOUT": notes.duration("client-timeout"),
        "VAULT_MAX_RETRIES": notes.matching("client-max-retries", r"\d{1,9}", "a number"),
        "HTTPS_PROXY": notes.text("proxy-address"),
        "GOMAXPROCS": notes.text("go-max-procs"),  # for an agent-image of Vault or OpenBao
        **variables,
    }
    found: list[Json] = [
        {"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in _POD_FIELDS.items()
    ]
    found += [{"name": name, "value": value} for name, value in filled(literals).items()]
    if identity := WORKLOAD_IDENTITIES.get(notes.text("auth-type")):
        # A cloud's own webhook has put variables such as AWS_ROLE_ARN into the application's containers only. The agent
        # needs them to log in. `identity.variables` is the start of their names.
        of_application: dict[str, Json] = {}
        for container in agent.spec["containers"]:
            for variable in container.get("env", ()):
                of_application[variable["name"]] = variable
        found += [variable for name, variable in of_application.items() if name.startswith(identity.variables)]
    return found


def _security(agent: Agent) -> Json:
    notes = agent.notes
    of_pod = agent.spec.get("securityContext", {})
    group = notes.number("agent-run-as-group")
    if notes.flag("agent-run-as-same-user"):
        of_first_container = agent.spec["containers"][0].get("securityContext", {})
        user = (of_pod | of_first_container).get("runAsUser")
        if not user:
            raise InvalidPod(f"{PREFIX}agent-run-as-same-user needs a runAsUser other than 0 for the first container")
    else:
        user = notes.number("agent-run-as-user")
    return {
        "runAsUser": user,
        "runAsGroup": group,
        "runAsNonRoot": bool(user and group),
        "readOnlyRootFilesystem": True,
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
        "seccompProfile": of_pod.get("seccompProfile", {"type": "RuntimeDefault"}),
    }


def _patched(container: Json, notes: Annotations, name: str) -> Json:
    """Apply the user's patch (RFC 6902) in the annotation with this name, if there is one."""
    if not notes.text(name):
        return container
    if is_too_deep(notes.text(name).encode()):
        raise invalid(name, "a patch that is nested less deeply")
    patched = msgspec.json.decode(msgspec.json.encode(container))  # a copy, because the containers share parts
    try:
        operations = msgspec.json.decode(notes.text(name), type=list[Json])
        if len(operations) > PATCH_OPERATIONS_MAX:
            raise invalid(name, f"a patch of at most {PATCH_OPERATIONS_MAX} operations")
        for operation in operations:
            patched = jsonpatch.apply_patch(patched, [operation], in_place=True)
            if len(msgspec.json.encode(patched)) > CONTAINER_BYTES_MAX:
                raise invalid(name, f"a patch that keeps the container below {CONTAINER_BYTES_MAX} bytes")
        return msgspec.convert(patched, dict[str, Any])
    except (msgspec.MsgspecError, *_PATCH_ERRORS):
        raise invalid(name, "a JSON patch that fits the agent's container") from None


_PATCH_ERRORS: Final = (
    jsonpatch.JsonPatchException,
    jsonpatch.JsonPointerException,
    LookupError,  # the library passes these on for operations with values of the wrong type
    TypeError,
    ValueError,
    RecursionError,
)
