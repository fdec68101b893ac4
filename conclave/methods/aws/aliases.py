"""`config/identity`: the name and the metadata of the alias that a login gets.

An *alias* links an account at an auth mount to an entity, so logins with the same alias name share one entity. Vault has
settings for two auth types, `iam` and `ec2`. Conclave supports only `iam`; the settings for `ec2` are checked and stored, but
have no effect.
"""

from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.methods.aws.principals import Caller
from conclave.methods.aws.roles import IAM, Role
from conclave.sdk import (
    HIDDEN,
    Context,
    Engine,
    InvalidRequest,
    Response,
    Storage,
    hints,
    keeps_omitted,
    normalized,
    one_of,
    operation,
)
from conclave.sdk.auth.checks import overwritten

IDENTITY: Final = "config/identity"
_USUAL: Final = ("account_id", "auth_type")  # the metadata by default, for which a client can also write "default"
# A write accepts these names, but a login never has a value for them.
_INFERRED: Final = ("inferred_aws_region", "inferred_entity_id", "inferred_entity_type", "inferred_hostname")
# The valid values of each setting.
_ALIASES: Final = {
    "iam_alias": ("role_id", "unique_id", "full_arn", "canonical_arn"),
    "ec2_alias": ("role_id", "instance_id", "image_id"),
}
_METADATA: Final = {
    "iam_metadata": (*_USUAL, "canonical_arn", "client_arn", "client_user_id", *_INFERRED),
    "ec2_metadata": (*_USUAL, "ami_id", "instance_id", "region"),
}


class Identity(Struct, frozen=True, array_like=True):
    """The stored settings. New fields come last, with defaults."""

    iam_alias: str = "role_id"
    iam_metadata: tuple[str, ...] = _USUAL
    ec2_alias: str = "role_id"
    ec2_metadata: tuple[str, ...] = _USUAL

    def alias_name(self, caller: Caller, role: Role) -> str:
        names = {"unique_id": caller.unique_id, "full_arn": caller.arn, "canonical_arn": caller.principal.canonical_arn}
        return names.get(self.iam_alias, role.id)

    def metadata(self, caller: Caller) -> dict[str, str]:
        known = {
            "account_id": caller.principal.account,
            "auth_type": IAM,
            "canonical_arn": caller.principal.canonical_arn,
            "client_arn": caller.arn,
            "client_user_id": caller.unique_id,
        }
        return {name: value for name, value in known.items() if name in self.iam_metadata}


@keeps_omitted
class WriteIdentity(Struct):
    """The fields of `config/identity`. Fields that are left out keep their values."""

    iam_alias: Annotated[
        str | None,
        Meta(
            description="Name of the alias: `role_id` by default, so all logins of a role share one entity; or the "
            "caller's `unique_id`, `canonical_arn` or `full_arn`."
        ),
        one_of("role_id", "unique_id", "canonical_arn", "full_arn"),
    ] = None
    iam_metadata: Annotated[
        list[str] | None,
        Meta(
            description="Metadata of aliases and tokens: `account_id`, `auth_type`, `canonical_arn`, `client_arn`, "
            "`client_user_id`. The first two by default; `default` also stands for them."
        ),
        normalized(str.lower),
    ] = None
    ec2_alias: Annotated[
        str | None, Meta(description="Only stored, for the auth type ec2; `role_id` by default."), HIDDEN
    ] = None
    ec2_metadata: Annotated[
        list[str] | None,
        Meta(description="Only stored, for the auth type ec2; by default `account_id` and `auth_type`."),
        HIDDEN,
        normalized(str.lower),
    ] = None


class AliasOperations(Engine):
    """The path `config/identity`."""

    @operation(IDENTITY, update=WriteIdentity)
    def write_identity(self, ctx: Context, body: WriteIdentity) -> Response:
        """Change the names and the metadata of aliases."""
        # As in Vault, null empties a list; Terraform sends null for a list that is not set. `body` has None both for null
        # and for an omitted field, so only the raw parameters tell them apart.
        given = ctx.request.parameters()
        emptied: dict[str, list[str]] = {name: [] for name in _METADATA if name in given and given[name] is None}
        sent = structs.replace(body, **emptied)
        identity = changed_identity(stored_identity(ctx.storage), sent)
        # These fields are not marked as ignored, because clients send their defaults, which are not empty. So only a value
        # other than the default gets a warning.
        for name in ("ec2_alias", "ec2_metadata"):
            if getattr(sent, name) and getattr(identity, name) != getattr(Identity(), name):
                ctx.advise(f"'{name}' has no effect: Conclave has no auth type ec2")
        ctx.storage.put(IDENTITY, identity)
        return Response()

    @operation(IDENTITY, read=True)
    @hints(title="Aliases")
    def read_identity(self, ctx: Context) -> Response:
        """Return the settings of aliases."""
        return Response(dict(sorted(structs.asdict(stored_identity(ctx.storage)).items())))


def stored_identity(storage: Storage) -> Identity:
    return storage.recall(IDENTITY, Identity) or Identity()


def changed_identity(before: Identity, sent: WriteIdentity) -> Identity:
    """Return the settings with the written fields.

    Raises:
        InvalidRequest: a field is invalid.
    """
    after = overwritten(before, sent)
    for name, allowed in _ALIASES.items():
        if (value := getattr(after, name)) not in allowed:
            raise InvalidRequest(f'{name} of "{value[:64]}" not in set of allowed values: [{" ".join(allowed)}]')
    return structs.replace(after, **{name: _chosen(getattr(after, name), known) for name, known in _METADATA.items()})


def _chosen(names: list[str], known: tuple[str, ...]) -> tuple[str, ...]:
    chosen = {name.strip().lower() for name in names} - {""}
    if chosen == {"default"}:
        return _USUAL
    if "default" in chosen:
        raise InvalidRequest("default can't be used in combination with other fields")
    if unknown := chosen.difference(known):
        raise InvalidRequest(
            f'"{min(unknown)[:64]}" contains an unavailable field, please select from "{", ".join(known)}"'
        )
    return tuple(sorted(chosen))
