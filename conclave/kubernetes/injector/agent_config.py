"""The configuration of a pod's agent, from its annotations. Vault's and OpenBao's agents read it too.

The injector can add two agents to a pod. The *init container* writes the secrets to files and exits, before the application
starts. The *sidecar* runs beside the application, and keeps the files current.

`notes` are the pod's annotations, by their names without a prefix, and with the injector's defaults. `filled` drops the
entries whose value is empty, false or 0, so that the agent's own defaults apply to them.
"""

import json
import posixpath
import re
from typing import Final

import msgspec

from conclave.formats.dotenv import EVALUATED_KEYS
from conclave.kubernetes.injector.annotations import PREFIX, Annotations, InvalidPod, Json, filled, invalid

HOME: Final = "/home/vault"
CACHE_DIRECTORY: Final = "/vault/agent-cache"
_DEFAULT_TEMPLATES: Final = {
    "map": "{{ range $key, $value := .Data }}{{ $key }}: {{ $value }}\n{{ end }}",
    "json": "{{ toJSON .Data }}\n",
    # For a shell to source: a line `export KEY='value'` for each field, also within the envelope of KV version 2. In a key,
    # "_" replaces each character that a variable's name cannot have. It also goes before a name that Bash would evaluate.
    "env": (
        '{{ $fields := .Data }}{{ if and (index .Data "metadata") (index .Data "data") }}{{ $fields = .Data.data }}{{ end }}'
        '{{ range $key, $value := $fields }}export {{ regexReplaceAll "^[0-9]|[^A-Za-z0-9_]" "_" $key'
        ' | regexReplaceAll "^(' + EVALUATED_KEYS + ')$" "_$1" }}='
        "'{{ print $value | replaceAll `'` `'\\''` }}'\n{{ end }}"
    ),
}


def agent_config(notes: Annotations, token_file: str, *, is_init: bool) -> Json:
    """Return the configuration of the init container or of the sidecar.

    Args:
        notes: of the pod.
        token_file: the path of its service account token; empty if it has none.
        is_init: whether the agent exits after it has written the files.
    """
    sinks = [f"{HOME}/.vault-token"]
    if notes.flag("agent-inject-token"):
        sinks.append(f"{secrets_directory(notes)}/token")
    addresses = server_addresses(notes)
    server: Json = {"addresses": addresses} if len(addresses) > 1 else {"address": addresses[0]}
    config = {
        "pid_file": f"{HOME}/.pid",
        "vault": server | tls_settings(notes),
        "auto_auth": {
            "method": _method(notes, token_file),
            "sink": [{"type": "file", "config": {"path": path}} for path in sinks],
        },
        "template": _templates(notes),
        "template_config": _template_settings(notes),
        "telemetry": {key: _json_or_text(value) for key, value in _with_prefix(notes, "agent-telemetry-").items()},
        "disable_idle_connections": notes.words("agent-disable-idle-connections"),
        "disable_keep_alives": notes.words("agent-disable-keep-alives"),
    }
    return {"exit_after_auth": is_init} | filled(config) | _proxy(notes, token_file, is_init=is_init)


def server_addresses(notes: Annotations) -> list[str]:
    """Return the addresses in `service`: one, or those of a primary and its secondaries."""
    addresses = notes.words("service")
    if not addresses or not all(re.match(r"(https?|unix)://.", each) for each in addresses):
        raise invalid("service", "an address such as https://vault:8200, or several with commas between them")
    return addresses


def tls_settings(notes: Annotations) -> Json:
    """Return the `vault` block without its address."""
    return filled(
        {
            "ca_cert": notes.text("ca-cert"),
            "ca_path": notes.text("ca-key"),  # the annotation has this meaning in Vault too
            "client_cert": notes.text("client-cert"),
            "client_key": notes.text("client-key"),
            "tls_server_name": notes.text("tls-server-name"),
            "tls_skip_verify": notes.flag("tls-skip-verify"),
        }
    )


def secret_names(notes: Annotations) -> list[str]:
    """Return the NAME of each file that an annotation such as `agent-inject-secret-NAME` requests."""
    names = set()
    for start in ("agent-inject-secret-", "agent-inject-template-file-"):
        for name in notes.suffixes(start):
            if notes.text(start + name):
                names.add(name)
    for name in notes.suffixes("agent-inject-template-"):
        is_inline = not name.startswith("file-")  # The annotations for template files have the same start.
        if is_inline and notes.text(f"agent-inject-template-{name}"):
            names.add(name)
    return sorted(names)


def secrets_directory(notes: Annotations, name: str = "") -> str:
    """Return the directory of one file, or the common one."""
    for_this_file = f"secret-volume-path-{name}"
    annotation = for_this_file if notes.text(for_this_file) else "secret-volume-path"
    return posixpath.normpath(notes.matching(annotation, r"/.+", "an absolute path"))


def shares_cache(notes: Annotations) -> bool:
    """Tell whether the sidecar takes over the token and the leases of the init container."""
    has_both_containers = notes.flag("agent-pre-populate") and not notes.flag("agent-pre-populate-only")
    return has_both_containers and notes.flag("agent-cache-enable")


def _method(notes: Annotations, token_file: str) -> Json:
    kind = notes.text("auth-type")
    config = _with_prefix(notes, "auth-config-") | filled({"role": notes.text("role")})
    if kind == "kubernetes":
        if not config.get("role"):
            raise InvalidPod(f"no Vault role found: set {PREFIX}role")
        config.setdefault("token_path", token_file)
        if not config["token_path"]:
            raise InvalidPod(
                "failed to find service account volume mount: "
                f"turn on automountServiceAccountToken, or set {PREFIX}agent-service-account-token-volume-name"
            )
    return filled(
        {
            "type": kind,
            "mount_path": notes.text("auth-path"),
            "namespace": notes.text("namespace"),
            "min_backoff": notes.duration("auth-min-backoff"),
            "max_backoff": notes.duration("auth-max-backoff"),
            "exit_on_err": notes.flag("agent-auto-auth-exit-on-err"),
            "config": config,
        }
    )


def _templates(notes: Annotations) -> list[Json]:
    by_file: dict[str, Json] = {}
    for name in secret_names(notes):
        template = _template(notes, name)
        destination = template["destination"]
        if destination in by_file:
            raise InvalidPod(f"two secrets would be written to {destination}")
        by_file[destination] = template
    return list(by_file.values())


def _template(notes: Annotations, name: str) -> Json:
    keeps_case = notes.flag(f"preserve-secret-case-{name}", default=notes.flag("preserve-secret-case"))
    file = notes.text(f"agent-inject-file-{name}") or (name if keeps_case else name.lower())
    if ".." in file.split("/"):
        raise invalid(f"agent-inject-file-{name}", "a name within the directory of secrets")
    return filled(
        {
            "destination": posixpath.normpath(f"{secrets_directory(notes, name)}/{file}"),
            "perms": notes.matching(f"agent-inject-perms-{name}", r"0?[0-7]{3,4}", "a file mode such as 0640"),
            "command": notes.text(f"agent-inject-command-{name}"),
            "error_on_missing_key": notes.flag(f"error-on-missing-key-{name}"),
            **_source(notes, name),
        }
    )


def _source(notes: Annotations, name: str) -> Json:
    """Return the keys that give a template its text: from an annotation, from a file, or else a default for the secret."""
    if contents := notes.exact(f"agent-inject-template-{name}"):
        source = {"contents": contents}
    elif file := notes.text(f"agent-inject-template-file-{name}"):
        source = {"source": file}
    else:
        body = _DEFAULT_TEMPLATES[notes.choice("agent-inject-default-template", _DEFAULT_TEMPLATES)]
        path = json.dumps(notes.text(f"agent-inject-secret-{name}"), ensure_ascii=False)
        return {"contents": "{{ with secret " + path + " }}" + body + "{{ end }}"}
    return source | {
        f"{side}_delimiter": notes.text(f"agent-template-{side}-delim-{name}") for side in ("left", "right")
    }


def _template_settings(notes: Annotations) -> Json:
    threshold = notes.matching("template-lease-renewal-threshold", r"0|0?\.\d+|1(\.0+)?", "a number from 0 to 1")
    return {"exit_on_retry_failure": notes.flag("template-config-exit-on-retry-failure")} | filled(
        {
            "static_secret_render_interval": notes.duration("template-static-secret-render-interval"),
            "max_connections_per_host": notes.number("template-max-connections-per-host"),
            "lease_renewal_threshold": float(threshold or 0),
        }
    )


def _proxy(notes: Annotations, token_file: str, *, is_init: bool) -> Json:
    """Return the blocks for the cache and the local listener."""
    # The init container has a cache only to hand it over to the sidecar.
    has_cache = shares_cache(notes) if is_init else notes.flag("agent-cache-enable")
    can_quit = not is_init and notes.flag("agent-enable-quit")
    if not (has_cache or can_quit):
        return {}
    port = notes.number("agent-cache-listener-port", maximum=65535)
    listener: Json = {"type": "tcp", "address": f"127.0.0.1:{port}", "tls_disable": True}
    cache: Json = {}
    if can_quit:
        listener["agent_api"] = {"enable_quit": True}
    if has_cache:
        name = "agent-cache-use-auto-auth-token"
        cache["use_auto_auth_token"] = "force" if notes.text(name) == "force" else notes.flag(name)
    if shares_cache(notes):
        optional = {"service_account_token_file": token_file, "exit_on_err": notes.flag("agent-cache-exit-on-err")}
        cache["persist"] = {"type": "kubernetes", "path": CACHE_DIRECTORY} | filled(optional)
    return {"listener": [listener], "cache": cache}


def _with_prefix(notes: Annotations, start: str) -> Json:
    """Return the annotations that begin with `start` as keys of a block: `auth-config-token-path` gives `token_path`."""
    return {key.replace("-", "_"): notes.text(start + key) for key in notes.suffixes(start)}


def _json_or_text(text: str) -> object:
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError, RecursionError:
        return text
