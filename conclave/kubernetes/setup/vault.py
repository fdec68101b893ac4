"""Creates what the plugins of kube-apiserver need on the server: mounts, keys, a first signing rule, policies and roles.

The *signer* plugin has the tokens of service accounts signed by a mount of the engine `kubernetes-signer`. The *rules* of
that mount say for which accounts it signs. The *kms* plugin has Secrets encrypted by a transit key. Each plugin logs in with
its own role. A `Plan` holds the flags of `kubernetes setup`, and a `Report` collects the changes and warnings for the
operator.

The command can be repeated:

* Conflicts are found before the first write.
* Existing keys, rules and settings of the signer are never changed.
* A policy or role that differs is kept with a warning, unless the plan has `overwrites`.
* An interrupted run is completed by the next one.
"""

from collections.abc import Mapping
from typing import Any, Final

from conclave.client.api import Client
from conclave.client.errors import CommandError
from conclave.formats.durations import format_short, parse_seconds
from conclave.kubernetes.setup.keys import algorithm_of, public_keys
from conclave.kubernetes.setup.plan import Plan, Plugin, Report

ISSUER: Final = "https://kubernetes.default.svc.cluster.local"
"""The default of kubeadm."""
_ENGINES: Final = {"signer": "kubernetes-signer", "kms": "transit"}
_TOKENS: Final = {"token_ttl": 3600, "token_max_ttl": 24 * 3600, "token_no_default_policy": True}
"""A plugin logs in again every day, so a stolen token cannot be renewed for ever."""


def policy(plugin: Plugin) -> str:
    """Return a plugin's policy. It lacks `create`, with which transit would replace a deleted key by a new one."""
    if plugin.kind == "signer":
        rights = {f"{plugin.mount}/sign": "update", f"{plugin.mount}/keys": "read"}
    else:
        rights = {f"{plugin.mount}/{action}/{plugin.key}": "update" for action in ("encrypt", "decrypt", "hmac")}
    rights |= {"auth/token/lookup-self": "read", "auth/token/renew-self": "update"}
    return "\n".join(f'path "{path}" {{\n  capabilities = ["{right}"]\n}}\n' for path, right in rights.items())


class Vault:
    """The server's side of one run. All methods raise the client's errors."""

    def __init__(self, client: Client, plan: Plan, report: Report) -> None:
        self._client = client
        self._plan = plan
        self._report = report

    def prepare(self) -> str:
        """Create what is missing, and return the issuer of tokens.

        Raises:
            CommandError: something exists that contradicts the plan; nothing was changed.
        """
        plan = self._plan
        missing = self._missing_mounts()
        signer_config: dict[str, Any] = {}
        if plan.signer and not self._lacks(missing, plan.signer):
            signer_config = self._signer_config(plan.signer)
        has_key = False
        if plan.kms is not None and not self._lacks(missing, plan.kms):
            has_key = self._has_key(plan.kms)

        # The reads above have raised every conflict. Writes start here.
        for path, kind in missing.items():
            mount = path.split("/", 2)[2]  # without sys/mounts/ or sys/auth/
            self._create(path, {"type": kind}, f"the {kind} mount {mount}/")
        if plan.signer and signer_config:
            self._review_signer(plan.signer.mount)
        elif plan.signer:
            self._create_signer(plan.signer.mount)
        if plan.kms and not has_key:
            path = f"{plan.kms.mount}/keys/{plan.kms.key}"
            self._create(path, {"type": "aes256-gcm96"}, f"the key {path}")
        for plugin in plan.plugins:
            self._ensure(f"sys/policies/acl/{plugin.role}", {"policy": policy(plugin)}, f"the policy {plugin.role}")
            self._ensure(self.role_path(plugin), self._role(plugin), f"the role {self.role_path(plugin)}")
        return str(signer_config.get("issuer") or plan.issuer or ISSUER)

    def role_path(self, plugin: Plugin) -> str:
        return f"auth/{self._plan.auth_mount}/{'certs' if self._plan.auth == 'cert' else 'role'}/{plugin.role}"

    def role_id(self, plugin: Plugin) -> str:
        return str(self._read(f"{self.role_path(plugin)}/role-id")["role_id"])

    def new_secret_id(self, plugin: Plugin) -> str:
        return str(self._client.fetch("PUT", f"{self.role_path(plugin)}/secret-id", {})["data"]["secret_id"])

    def knows_secret_id(self, plugin: Plugin, secret_id: str) -> bool:
        return bool(self._client.write(f"{self.role_path(plugin)}/secret-id/lookup", {"secret_id": secret_id}))

    def _missing_mounts(self) -> dict[str, str]:
        """Return the type of each mount to create, by the path that enables it: {"sys/mounts/transit": "transit"}."""
        wanted = {
            "sys/mounts": {plugin.mount: _ENGINES[plugin.kind] for plugin in self._plan.plugins},
            "sys/auth": {self._plan.auth_mount: self._plan.auth},
        }
        missing = {}
        for table, mounts in wanted.items():
            present = self._read(table)
            for path, kind in mounts.items():
                if f"{path}/" not in present:
                    missing[f"{table}/{path}"] = kind
                elif (found := present[f"{path}/"].get("type")) != kind:
                    raise CommandError(f"{path}/ is a mount of the type {found}, not {kind}; choose another path")
        return missing

    @staticmethod
    def _lacks(missing: Mapping[str, str], plugin: Plugin) -> bool:
        return f"sys/mounts/{plugin.mount}" in missing

    def _signer_config(self, signer: Plugin) -> dict[str, Any]:
        """Return the signer's settings; empty if it has none yet."""
        config = self._read(f"{signer.mount}/config")
        if not config.get("issuer"):
            return {}
        remedy = f"Change it with `conclave write {signer.mount}/config`, or give another cluster its own -name"
        if self._plan.issuer not in {"", config["issuer"]}:
            raise CommandError(f"{signer.mount}/ has the issuer {config['issuer']}. {remedy}")
        if self._plan.algorithm not in {"", config["algorithm"]}:
            raise CommandError(f"{signer.mount}/ has the algorithm {config['algorithm']}. {remedy}")
        seconds = parse_seconds(config["max_token_ttl"])
        if self._plan.token_seconds_max not in {0, seconds}:
            raise CommandError(f"{signer.mount}/ has the max_token_ttl {format_short(seconds)}. {remedy}")
        return config

    def _create_signer(self, mount: str) -> None:
        # The configuration is written last, because it marks the signer as complete. A later run that finds it adds no rule
        # and no old key: if those are missing, the operator may have removed them.
        plan = self._plan
        if not self._client.list_names(f"{mount}/rules"):
            everybody = {"namespaces": ["*"], "service_accounts": ["*"]}
            self._create(f"{mount}/rules/default", everybody, f"the rule {mount}/rules/default, for all accounts")
        if plan.old_keys_pem:
            path = f"{mount}/external-keys/old"
            self._ensure(path, {"public_key": "".join(plan.old_keys_pem)}, f"the old public key {path}")
        if plan.old_keys_pem and not plan.issuer:
            self._report.warnings.append(
                f"The issuer is {ISSUER}. If the API server has another --service-account-issuer, keep that one, or its "
                f"tokens become invalid: `conclave write {mount}/config issuer=URL`."
            )
        config = {"issuer": plan.issuer or ISSUER}
        if plan.token_seconds_max:
            config["max_token_ttl"] = f"{plan.token_seconds_max}s"
        if algorithm := plan.algorithm or algorithm_of(plan.old_keys_pem):
            config["algorithm"] = algorithm
        self._create(f"{mount}/config", config, f"the signing key in {mount}/, for the issuer {config['issuer']}")

    def _review_signer(self, mount: str) -> None:
        if not self._client.list_names(f"{mount}/rules"):
            self._report.warnings.append(f"{mount}/ has no rule, so it denies every token.")
        if not self._plan.old_keys_pem:
            return
        text = "\n".join(key["public_key"] for key in self._read(f"{mount}/keys")["keys"])
        if not set(self._plan.old_keys_pem) <= set(public_keys(text.encode(), f"{mount}/keys")):
            self._report.warnings.append(
                f"{mount}/ does not publish -old-public-key, so tokens of that key are invalid. It was not added, "
                "because it may have been removed on purpose. To add it, run "
                f"`conclave write {mount}/external-keys/NAME public_key=@FILE`."
            )

    def _has_key(self, kms: Plugin) -> bool:
        path = f"{kms.mount}/keys/{kms.key}"
        key = self._read(path)
        if not key:
            return False
        is_symmetric = key.get("supports_encryption") and not key.get("supports_signing")  # An RSA key supports both.
        if key.get("derived") or not is_symmetric:
            raise CommandError(f"{path} exists, but is derived or not a symmetric key; choose another -kms-key")
        if key.get("soft_deleted"):
            raise CommandError(f"{path} is soft-deleted; restore it, or choose another -kms-key")
        if risks := [name for name in ("exportable", "allow_plaintext_backup", "deletion_allowed") if key.get(name)]:
            self._report.warnings.append(f"All Secrets depend on the key {path}, which has {' and '.join(risks)} set.")
        return True

    def _role(self, plugin: Plugin) -> dict[str, Any]:
        role: dict[str, Any] = {"token_policies": [plugin.role], **_TOKENS}
        if self._plan.auth == "cert":
            role |= {"certificate": self._plan.plugin_ca_pem, "allowed_common_names": [plugin.role]}
        return role

    def _ensure(self, path: str, wanted: Mapping[str, Any], what: str) -> None:
        """Create a record, or compare the wanted fields with the existing one. `what` names it in the report."""
        found = self._read(path)
        different = ", ".join(name for name in wanted if _trimmed(found.get(name)) != _trimmed(wanted[name]))
        if not found:
            self._create(path, wanted, what)
        elif different and self._plan.overwrites:
            self._client.write(path, wanted)
            self._report.changes.append(f"Reset {what}.")
        elif different:
            self._report.warnings.append(f"Kept {what}, which differs in: {different}. -overwrite resets it.")

    def _create(self, path: str, data: Mapping[str, Any], what: str) -> None:
        self._client.write(path, data)
        self._report.changes.append(f"Created {what}.")

    def _read(self, path: str) -> dict[str, Any]:
        secret = self._client.read(path)
        return secret.data if secret is not None and isinstance(secret.data, dict) else {}


def _trimmed(value: object) -> object:
    return value.strip() if isinstance(value, str) else value
