"""The configuration of the gcp method beside its credentials: the names of aliases, and the metadata of logins. Pure.

Each setting exists once for each type of role. With the type `iam`, a service account logs in; with `gce`, an instance of
Compute Engine. The *alias* of a login is the name by which it finds its entity.
"""

from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.methods.gcp.roles import Role
from conclave.methods.gcp.tokens import Instance
from conclave.providers.google.api import ServiceAccount
from conclave.providers.google.credentials import Credentials
from conclave.providers.google.mounts import AccessFields
from conclave.sdk import HIDDEN, InvalidRequest, common, ignored, keeps_omitted, normalized, one_of
from conclave.sdk.auth.checks import overwritten

SERVICES: Final = ("api", "iam", "crm", "compute", "oauth2")
"""The keys of `custom_endpoint`."""
IAM_METADATA: Final = ("project_id", "role", "service_account_id", "service_account_email")
GCE_METADATA: Final = (
    "instance_creation_timestamp",
    "instance_id",
    "instance_name",
    "project_id",
    "project_number",
    "role",
    "service_account_id",
    "service_account_email",
    "zone",
)


class Config(Struct, frozen=True, array_like=True):
    """The stored configuration. New fields go last, with defaults."""

    iam_alias: str = ""  # "unique_id" or "role_id"; empty means "role_id"
    gce_alias: str = ""  # "instance_id" or "role_id"; likewise
    iam_metadata: tuple[str, ...] = IAM_METADATA
    gce_metadata: tuple[str, ...] = GCE_METADATA
    disable_automated_rotation: bool = False

    def alias_name(self, role: Role, account: ServiceAccount, instance: Instance | None) -> str:
        """Return the name of a login's alias; only a role of the type gce has an instance."""
        if instance:
            return f"gce-{instance.instance_id}" if self.gce_alias == "instance_id" else role.role_id
        return account.unique_id if self.iam_alias == "unique_id" else role.role_id

    def metadata(self, role_name: str, account: ServiceAccount, instance: Instance | None) -> dict[str, str]:
        """Return the metadata of a login's token and alias."""
        known = {
            "role": role_name,
            "service_account_id": account.unique_id,
            "service_account_email": account.email,
            "project_id": account.project_id,
            **(structs.asdict(instance) if instance else {}),
        }
        return {name: str(known[name]) for name in (self.gce_metadata if instance else self.iam_metadata)}


@common("credentials", "iam_alias", "gce_alias")
@keeps_omitted
class WriteConfig(AccessFields):
    """The fields of `config`. Fields that are left out keep their values."""

    # `AccessFields` has this field, too. It is described again, because the secrets engine's services have other names.
    custom_endpoint: Annotated[
        dict[str, str] | None,
        Meta(
            description="Other addresses for Google's services, by the keys `api` (public keys), `iam`, `crm` "
            "(Resource Manager), `compute` and `oauth2`. An empty address restores Google's."
        ),
    ] = None
    iam_alias: Annotated[
        str | None,
        Meta(
            description="The alias for roles of the type iam: `role_id` (default) gives all logins of a role one "
            "entity, `unique_id` gives each service account its own."
        ),
        one_of("role_id", "unique_id"),
    ] = None
    gce_alias: Annotated[
        str | None,
        Meta(
            description="The alias for roles of the type gce: `role_id` (default) gives all logins of a role one "
            "entity, `instance_id` gives each instance its own."
        ),
        one_of("role_id", "instance_id"),
    ] = None
    iam_metadata: Annotated[
        list[str] | None,
        Meta(
            description="Metadata of iam logins: `project_id`, `role`, `service_account_id`, `service_account_email`; "
            "all by default. `default` means all."
        ),
        normalized(str.lower),
    ] = None
    gce_metadata: Annotated[
        list[str] | None,
        Meta(
            description="Metadata of gce logins: the keys of `iam_metadata`, `zone`, `project_number`, `instance_id`, "
            "`instance_name`, `instance_creation_timestamp`; all by default. `default` means all."
        ),
        normalized(str.lower),
    ] = None
    google_certs_endpoint: Annotated[str, ignored("set the key `api` of `custom_endpoint` instead"), HIDDEN] = ""


def changed(before: Config, sent: WriteConfig) -> Config:
    """Return the configuration after a write, or raise `InvalidRequest`."""
    after = overwritten(before, sent)
    for name, other in (("iam_alias", "unique_id"), ("gce_alias", "instance_id")):
        if getattr(after, name) not in ("", "role_id", other):
            raise InvalidRequest(f"invalid {name}: must be one of: role_id, {other}")
    return structs.replace(
        after,
        iam_metadata=_selected("iam", before.iam_metadata, sent.iam_metadata, IAM_METADATA),
        gce_metadata=_selected("gce", before.gce_metadata, sent.gce_metadata, GCE_METADATA),
    )


def _selected(
    kind: str, before: tuple[str, ...], sent: list[str] | None, available: tuple[str, ...]
) -> tuple[str, ...]:
    """Return the names of a login's metadata after a write; `sent` is None if the write leaves the field out."""
    if sent is None:
        return before
    names = {each.strip().lower() for each in sent if each.strip()}
    selects_all = names in ({"default"}, set(available))
    if selects_all:
        return available
    unavailable = names.difference(available)
    if unavailable:
        raise InvalidRequest(
            f'failed to parse {kind} metadata: "{min(unavailable)[:64]}" contains an unavailable field, '
            f'please select from "{", ".join(available)}"'
        )
    return tuple(sorted(names))


def described(config: Config, credentials: Credentials | None) -> dict[str, Any]:
    """Return the fields for a read."""
    public = ("client_email", "client_id", "private_key_id", "project_id")
    optional = {name: getattr(credentials, name, "") for name in public}
    optional |= {"iam_alias": config.iam_alias, "gce_alias": config.gce_alias}
    metadata = {"gce_metadata": list(config.gce_metadata), "iam_metadata": list(config.iam_metadata)}
    return metadata | {name: value for name, value in optional.items() if value}
