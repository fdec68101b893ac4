"""The table of commands. A module is imported only when one of its commands is needed."""

import importlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from conclave.cli.command import Command

_AT: Final = "conclave.cli.commands."

COMMON: Final = ("login", "whoami", "logout", "kv", "run", "read", "write", "delete", "list", "status", "server")
"""The commands that help lists first."""

GROUPS: Final = {
    "access": "Show who has access, and revoke it",
    "approval": "List, approve and deny requests that need approvals",
    "audit": "Manage audit devices, and search and verify their logs",
    "auth": "Manage auth methods",
    "backup": "Set up, check, test and restore continuous backups",
    "events": "Follow the changes in the vault",
    "kubernetes": "Keep the keys of a Kubernetes cluster in the vault",
    "kv": "Work with the key/value engine, versioned or not",
    "kv metadata": "Read and change the metadata of secrets",
    "lease": "Look up, renew and revoke leases",
    "monitoring": "Print the dashboard and the alert rules",
    "namespace": "Manage namespaces",
    "operator": "Run a cluster: initialise, seal, keys, membership",
    "operator raft": "Manage the members of the cluster, and snapshots",
    "operator raft autopilot": "Show and configure the automatic management of the cluster's members",
    "operator raft snapshot": "Save, check and restore snapshots",
    "operator replication": "Keep a secondary cluster in another region, and switch to it",
    "operator tls": "Manage the CA and the names of the listeners' certificates",
    "operator upgrade": "Show, extend or end the trial period of an upgrade",
    "pki": "Create, compare and check certificate authorities",
    "plugin": "List and reload the built-in plugins",
    "plugin runtime": "List the runtimes of plugins",
    "policy": "Manage policies",
    "print": "Print what the command line would use",
    "secrets": "Manage secrets engines",
    "servers": "Name servers, each with its own token",
    "token": "Create, look up, renew and revoke tokens",
    "transit": "Import keys into a transit engine",
}
"""Groups of commands, with a description of each."""

REGISTRY: Final = {
    "access revoke": _AT + "access_revoke:revoke",
    "access show": _AT + "access:show",
    "access who": _AT + "access:who",
    "agent": _AT + "agent:agent",
    "agent generate-config": _AT + "agent_config:generate_config",
    "approval approve": _AT + "approvals:approve",
    "approval deny": _AT + "approvals:deny",
    "approval list": _AT + "approvals:list_requests",
    "approval read": _AT + "approvals:read",
    "approval withdraw": _AT + "approvals:withdraw",
    "audit disable": _AT + "audit:disable",
    "audit enable": _AT + "audit:enable",
    "audit list": _AT + "audit:list_devices",
    "audit search": _AT + "audit:search",
    "audit verify": _AT + "audit:verify",
    "auth disable": _AT + "auth:disable",
    "auth enable": _AT + "auth:enable",
    "auth help": _AT + "auth:help_method",
    "auth list": _AT + "auth:list_methods",
    "auth move": _AT + "auth:move",
    "auth tune": _AT + "auth:tune",
    "backup drill": _AT + "backup:drill",
    "backup enable": _AT + "backup:enable",
    "backup restore": _AT + "backup:restore",
    "backup status": _AT + "backup:status",
    "change-password": _AT + "account:change_password",
    "completion": _AT + "completion:completion",
    "debug": _AT + "debug:debug",
    "delete": _AT + "generic:delete",
    "injector": _AT + "injector:injector",
    "events subscribe": _AT + "events:subscribe",
    "kubernetes kms": _AT + "kubernetes_plugins:kms",
    "kubernetes setup": _AT + "kubernetes_setup:setup",
    "kubernetes signer": _AT + "kubernetes_plugins:signer",
    "kv copy": _AT + "kv_trees:copy",
    "kv delete": _AT + "kv:delete",
    "kv destroy": _AT + "kv:destroy",
    "kv diff": _AT + "kv_diff:diff",
    "kv edit": _AT + "kv_edit:edit",
    "kv enable-versioning": _AT + "kv:enable_versioning",
    "kv export": _AT + "kv_transfer:export",
    "kv find": _AT + "kv_find:find",
    "kv generate": _AT + "kv_generated:generate",
    "kv get": _AT + "kv:get",
    "kv import": _AT + "kv_transfer:import_secrets",
    "kv list": _AT + "kv:list_names",
    "kv metadata delete": _AT + "kv_metadata:delete",
    "kv metadata get": _AT + "kv_metadata:get",
    "kv metadata patch": _AT + "kv_metadata:patch",
    "kv metadata put": _AT + "kv_metadata:put",
    "kv move": _AT + "kv_trees:move",
    "kv patch": _AT + "kv:patch",
    "kv put": _AT + "kv:put",
    "kv rollback": _AT + "kv:rollback",
    "kv rotate": _AT + "kv_generated:rotate",
    "kv scan": _AT + "kv:scan",
    "kv undelete": _AT + "kv:undelete",
    "lease lookup": _AT + "lease:lookup",
    "lease renew": _AT + "lease:renew",
    "lease revoke": _AT + "lease:revoke",
    "list": _AT + "generic:list_names",
    "login": _AT + "login:login",
    "logout": _AT + "account:logout",
    "monitor": _AT + "monitor:monitor",
    "monitoring alerts": _AT + "monitoring:alerts",
    "monitoring dashboard": _AT + "monitoring:dashboard",
    "namespace create": _AT + "namespaces:create",
    "namespace delete": _AT + "namespaces:delete",
    "namespace delete-sealed": _AT + "namespaces:delete_sealed",
    "namespace list": _AT + "namespaces:list_namespaces",
    "namespace lock": _AT + "namespaces:lock",
    "namespace lookup": _AT + "namespaces:lookup",
    "namespace patch": _AT + "namespaces:patch",
    "namespace scan": _AT + "namespaces:scan",
    "namespace seal": _AT + "namespaces:seal",
    "namespace seal-status": _AT + "namespaces:seal_status",
    "namespace unlock": _AT + "namespaces:unlock",
    "namespace unseal": _AT + "namespaces:unseal",
    "operator bootstrap": _AT + "bootstrap:bootstrap",
    "operator diagnose": _AT + "diagnose:diagnose",
    "operator generate-root": _AT + "generate_root:generate_root",
    "operator import": _AT + "importing:import_snapshot",
    "operator init": _AT + "operator:init",
    "operator invite": _AT + "invite:invite",
    "operator key-status": _AT + "operator:key_status",
    "operator members": _AT + "operator:members",
    "operator migrate": _AT + "migrate:migrate",
    "operator raft autopilot get-config": _AT + "autopilot:get_config",
    "operator raft autopilot set-config": _AT + "autopilot:set_config",
    "operator raft autopilot state": _AT + "autopilot:state",
    "operator raft demote": _AT + "raft:demote",
    "operator raft join": _AT + "raft:join",
    "operator raft list-peers": _AT + "raft:list_peers",
    "operator raft promote": _AT + "raft:promote",
    "operator raft recover": _AT + "recover:recover",
    "operator raft remove-peer": _AT + "raft:remove_peer",
    "operator raft snapshot fetch": _AT + "snapshot:fetch",
    "operator raft snapshot inspect": _AT + "snapshot:inspect",
    "operator raft snapshot load": _AT + "loaded_snapshots:load",
    "operator raft snapshot restore": _AT + "snapshot:restore",
    "operator raft snapshot save": _AT + "snapshot:save",
    "operator raft snapshot unload": _AT + "loaded_snapshots:unload",
    "operator raft snapshot verify": _AT + "snapshot:verify",
    "operator rekey": _AT + "rekey:rekey",
    "operator replication pair": _AT + "replication:pair",
    "operator replication promote": _AT + "replication:promote",
    "operator replication status": _AT + "replication:status",
    "operator replication switchover": _AT + "replication:switchover",
    "operator rotate": _AT + "operator:rotate",
    "operator rotate-keys": _AT + "rekey:rotate_keys",
    "operator seal": _AT + "operator:seal",
    "operator step-down": _AT + "operator:step_down",
    "operator take-over": _AT + "take_over:take_over",
    "operator tls add-name": _AT + "tls:add_name",
    "operator tls enable": _AT + "tls:enable",
    "operator tls remove-name": _AT + "tls:remove_name",
    "operator tls rotate": _AT + "tls:rotate",
    "operator tls status": _AT + "tls:status",
    "operator unseal": _AT + "operator:unseal",
    "operator upgrade finish": _AT + "upgrade:finish",
    "operator upgrade hold": _AT + "upgrade:hold",
    "operator upgrade status": _AT + "upgrade:status",
    "operator usage": _AT + "usage:usage",
    "patch": _AT + "generic:patch",
    "path-help": _AT + "generic:path_help",
    "pki health-check": _AT + "pki:health_check",
    "pki issue": _AT + "pki:issue",
    "pki list-intermediates": _AT + "pki:list_intermediates",
    "pki reissue": _AT + "pki:reissue",
    "pki verify-sign": _AT + "pki:verify_sign",
    "plugin info": _AT + "plugins:info",
    "plugin list": _AT + "plugins:list_plugins",
    "plugin reload": _AT + "plugins:reload",
    "plugin runtime list": _AT + "plugins:list_runtimes",
    "policy delete": _AT + "policy:delete",
    "policy explain": _AT + "policy:explain",
    "policy fmt": _AT + "policy:fmt",
    "policy list": _AT + "policy:list_policies",
    "policy read": _AT + "policy:read",
    "policy test": _AT + "policy:test",
    "policy write": _AT + "policy:write",
    "print token": _AT + "status:print_token",
    "proxy": _AT + "agent:proxy",
    "read": _AT + "generic:read",
    "recover": _AT + "loaded_snapshots:recover",
    "report": _AT + "report:report",
    "run": _AT + "run:run",
    "scan": _AT + "generic:scan",
    "secrets disable": _AT + "secrets_engines:disable",
    "secrets enable": _AT + "secrets_engines:enable",
    "secrets list": _AT + "secrets_engines:list_engines",
    "secrets move": _AT + "secrets_engines:move",
    "secrets tune": _AT + "secrets_engines:tune",
    "server": _AT + "server:server",
    "servers add": _AT + "servers:add",
    "servers list": _AT + "servers:list_servers",
    "servers remove": _AT + "servers:remove",
    "servers use": _AT + "servers:use",
    "setup": _AT + "setup:setup",
    "ssh": _AT + "ssh:ssh",
    "status": _AT + "status:status",
    "token capabilities": _AT + "tokens:capabilities",
    "token create": _AT + "tokens:create",
    "token lookup": _AT + "tokens:lookup",
    "token renew": _AT + "tokens:renew",
    "token revoke": _AT + "tokens:revoke",
    "transit import": _AT + "transit:import_key",
    "transit import-version": _AT + "transit:import_version",
    "unwrap": _AT + "generic:unwrap",
    "version": _AT + "version:version",
    "version-history": _AT + "status:version_history",
    "whoami": _AT + "account:whoami",
    "write": _AT + "generic:write",
}
"""The full name of each command, and the place of its declaration as "module:attribute"."""

NEEDS_LINUX: Final = frozenset(
    {
        *("server", "agent", "proxy", "injector", "kubernetes kms", "kubernetes signer", "backup drill"),
        *("operator diagnose", "operator migrate", "operator raft recover", "setup"),
    }
)
"""The commands that run a service, or open a node's files. For development, `server` also runs on macOS."""

_BUILT_IN: Final = "all engines and auth methods are built in; `conclave plugin list` shows them"
ABSENT: Final = {
    "-autocomplete-install": (
        "add `source <(conclave completion bash)` to ~/.bashrc; `conclave completion -h` has zsh and fish"
    ),
    "-autocomplete-uninstall": "remove the line with `conclave completion` from your shell's start file",
    "plugin deregister": _BUILT_IN,
    "plugin register": _BUILT_IN,
    "plugin reload-status": "a reload is complete when `conclave plugin reload` returns",
    "plugin runtime deregister": _BUILT_IN,
    "plugin runtime info": _BUILT_IN,
    "plugin runtime register": _BUILT_IN,
}
"""Commands of Vault that Conclave does not have, and what to do instead."""


def find(words: Sequence[str]) -> tuple[str, list[str]]:
    """Split a command line into the longest name of a command or group, and the rest; ("", words) if there is none."""
    name = ""
    for end in range(1, len(words) + 1):
        longer = " ".join(words[:end])
        if longer not in REGISTRY and longer not in GROUPS:
            break
        name = longer
    return name, list(words[len(name.split()) :])


def load(name: str) -> "Command":
    """Import a command of the registry."""
    module, _, attribute = REGISTRY[name].partition(":")
    declared: Command = getattr(importlib.import_module(module), attribute)
    return declared
