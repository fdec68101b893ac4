"""mfa/method: TOTP methods, and the authenticators of entities.

A *method* has the settings for one-time codes. An *authenticator* is one entity's secret for one method, and an *enforcement*
names the logins that need a code (`core/identity/mfa.py`).

An authenticator keeps the algorithm, digits and period that it was set up with. Its secret is shown once.
Source: Vault's API page "Identity: MFA, TOTP"; JSON measured on a real server.
"""

from typing import Annotated, Any, Final, Literal

from msgspec import Meta, Struct, field

from conclave.core.context.equivalents import check_guards
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.identity.mfa import TOTP, Authenticator, Method
from conclave.engines.identity.records import TrimmedIds, caller, identities, namespace_fields
from conclave.engines.identity.settings import Duration, Name, shown, updated
from conclave.sdk import (
    ENTITY_IDS,
    HIDDEN,
    Engine,
    InvalidRequest,
    MountContext,
    Operation,
    Page,
    Response,
    Step,
    common,
    hints,
    list_details,
    operation,
    or_not_found,
    read_as,
    refers_to,
    reset_by,
)
from conclave.sdk.crypto import new_uuid
from conclave.sdk.formats import base64_text
from conclave.sdk.totp import DIGITS, QR_PIXELS_MAX, CodeKey, qr_png

KEY_BYTES_MIN: Final = 10
"""The shortest secret in common use: 80 bits."""
KEY_BYTES_MAX: Final = 128
"""HMAC shortens longer keys."""


class WriteMethod(Struct):
    """The stored settings of a TOTP method, as fields of a request."""

    # `updated` treats a field at its default here ("", 0 or None) as not sent. The defaults in the descriptions are those
    # of `Method`. `reset_by` gives the value that a form sends for an emptied input. `read_as` gives the field's name in a
    # read.
    name: Annotated[
        Name, Meta(description="A unique name, which logins may use instead of the id."), read_as("name")
    ] = field(default="", name="method_name")
    issuer: Annotated[
        Name, Meta(description="Required for a new method. The organization that authenticator apps show.")
    ] = ""
    period_seconds: Annotated[Duration, Meta(description="Lifetime of a code; `30s` by default."), reset_by("30s")] = (
        field(default=0, name="period")
    )
    key_size: Annotated[int | None, Meta(description="Bytes of a secret; `20` by default.")] = None
    qr_size: Annotated[
        int | None, Meta(description="Width of the QR code in pixels; `200` by default, 0 for none.")
    ] = None
    algorithm: Annotated[
        Literal["SHA1", "SHA256", "SHA512"] | None, Meta(description="`SHA256`, `SHA512`, or `SHA1` by default.")
    ] = None
    digits: Annotated[int | None, Meta(description="Length of a code: `8`, or `6` by default.")] = None
    skew: Annotated[int | None, Meta(description="Allowed clock drift in periods: `0`, or `1` by default.")] = None
    max_validation_attempts: Annotated[
        int, Meta(description="Wrong codes before a temporary lockout; `5` by default.", ge=0), reset_by(5)
    ] = 0


@common("method_name", "issuer")
class WriteTotp(WriteMethod):
    """The settings of a TOTP method; missing ones stay unchanged."""

    enable_self_enrollment: Annotated[
        bool, Meta(description="Rejected: a login cannot set up an authenticator."), HIDDEN
    ] = False

    def settings(self) -> WriteMethod:
        """Return the fields that a method stores: all but `enable_self_enrollment`.

        Raises:
            InvalidRequest: self-enrollment is requested, which Vault's community edition rejects, too.
        """
        if self.enable_self_enrollment:
            raise InvalidRequest(
                "enable_self_enrollment is not supported; let users call identity/mfa/method/totp/generate before the "
                "method is enforced, or use admin-generate"
            )
        return WriteMethod(*(getattr(self, name) for name in WriteMethod.__struct_fields__))


class OwnSecret(TrimmedIds):
    """An authenticator of the caller."""

    method_id: Annotated[
        str, Meta(description="Required. The method's id."), refers_to("mfa/method", name_key="name", id_key="id")
    ] = ""


class EntitySecret(OwnSecret):
    """An authenticator of any entity."""

    entity_id: Annotated[str, Meta(description="Required. The entity's id."), ENTITY_IDS] = ""


class MfaMethodOperations(Engine):
    @operation("mfa/method/totp/generate", update=OwnSecret)
    @hints(title="Set up your authenticator")
    async def generate_own_secret(self, ctx: RequestContext, body: OwnSecret) -> Step:
        """Set up an authenticator for the caller's entity, unless it has one."""
        return await _generate(ctx, EntitySecret(body.method_id, caller(ctx).id))

    @operation("mfa/method/totp/admin-generate", update=EntitySecret)
    @hints(title="Set up an entity's authenticator")
    async def generate_secret(self, ctx: RequestContext, body: EntitySecret) -> Step:
        """Set up an authenticator for an entity, unless it has one."""
        return await _generate(ctx, body)

    @operation("mfa/method/totp/admin-destroy", update=EntitySecret)
    @hints(title="Remove an entity's authenticator", destroys="The entity's codes stop working.")
    def destroy_secret(self, ctx: RequestContext, body: EntitySecret) -> Response:
        """Remove an entity's authenticator."""
        identities(ctx).mfa.set_authenticator(body.entity_id, _method_for(ctx, body).id, None)
        return Response()

    @operation("mfa/method/totp", update=WriteTotp)
    def create_method(self, ctx: RequestContext, body: WriteTotp) -> Response:
        """Create a TOTP method, or change the one with this name."""
        if method := method_named(ctx, body.name):
            # This changes an existing method. So a policy's restrictions of that method's own path, such as a `deny`, apply.
            check_guards(ctx, f"identity/mfa/method/totp/{method.id}", Operation.UPDATE)
        method = method or Method(new_uuid(ctx.random))
        _save(ctx, updated(method, body.settings()))
        return Response({"method_id": method.id})

    @operation("mfa/method/totp/{method_id}", update=WriteTotp)
    @hints(creates=False)
    def change_method(self, ctx: RequestContext, method_id: str, body: WriteTotp) -> Response:
        """Change a TOTP method."""
        _save(ctx, updated(_known(ctx, method_id), body.settings()))
        return Response()

    @operation("mfa/method", list=Page)
    @operation("mfa/method/totp", list=Page)
    @hints(title="MFA methods")
    def list_methods(self, ctx: RequestContext, body: Page) -> Response:
        """List the MFA methods, with their settings."""
        return list_details(
            {method.id: _described(ctx, method) for method in identities(ctx).mfa.methods().values()}, body
        )

    @operation("mfa/method/{method_id}", read=True)
    @operation("mfa/method/totp/{method_id}", read=True)
    def read_method(self, ctx: RequestContext, method_id: str) -> Response:
        """Show an MFA method."""
        method = or_not_found(identities(ctx).mfa.methods().get(method_id))
        return Response(_described(ctx, method))

    @operation("mfa/method/totp/{method_id}", delete=True)
    def delete_method(self, ctx: RequestContext, method_id: str) -> Response:
        """Remove a TOTP method that no enforcement uses."""
        records = identities(ctx).mfa
        for name, enforcement in records.enforcements().items():
            if method_id in enforcement.mfa_method_ids:
                raise InvalidRequest(f'methodID is still used by an enforcement configuration: "{name}"')
        records.set_method(method_id, None)
        return Response()


def method_named(ctx: RequestContext, name: str) -> Method | None:
    for method in identities(ctx).mfa.methods().values():
        if name and method.name == name:
            return method
    return None


def _known(ctx: RequestContext, method_id: str) -> Method:
    method = identities(ctx).mfa.methods().get(method_id)
    if method is None:
        raise InvalidRequest("there is no MFA method with this ID" if method_id else "missing method ID")
    return method


def _save(ctx: RequestContext, method: Method) -> None:
    if not method.issuer:
        raise InvalidRequest("issuer must be set")
    if method.digits not in DIGITS:
        raise InvalidRequest("digits can only be 6 or 8")
    if method.skew not in (0, 1):
        raise InvalidRequest("skew must be 0 or 1")
    if not KEY_BYTES_MIN <= method.key_size <= KEY_BYTES_MAX:
        raise InvalidRequest(f"key_size must be between {KEY_BYTES_MIN} and {KEY_BYTES_MAX}")
    if not 0 <= method.qr_size <= QR_PIXELS_MAX:
        raise InvalidRequest(f"qr_size must be between 0 and {QR_PIXELS_MAX}")
    if ":" in method.name or "," in method.name:
        raise InvalidRequest("method_name cannot contain ':' or ',', which are separators in X-Vault-MFA")
    namesake = method_named(ctx, method.name)
    if namesake is not None and namesake.id != method.id:
        raise InvalidRequest("method_name is already in use")
    identities(ctx).mfa.set_method(method.id, method)


def _described(ctx: RequestContext, method: Method) -> dict[str, Any]:
    fields = shown(method, WriteMethod)
    fields["name"] = fields.pop("method_name")  # Requests and responses have different names for this field.
    return fields | namespace_fields(ctx) | {"id": method.id, "type": TOTP}


def _method_for(ctx: RequestContext, body: EntitySecret) -> Method:
    """Return the method of a request, after checking that its entity exists."""
    if identities(ctx).entity(body.entity_id) is None:
        raise InvalidRequest("invalid entity ID" if body.entity_id else "missing entity ID")
    return _known(ctx, body.method_id)


async def _generate(ctx: RequestContext, body: EntitySecret) -> Step:
    """Make a secret and its QR code, and return the atomic step that stores the secret."""
    method = _method_for(ctx, body)
    key = CodeKey(ctx.random(method.key_size), method.algorithm, method.digits, method.period_seconds)
    url = key.url(method.issuer, body.entity_id)
    image = await ctx.in_thread(lambda: qr_png(url, method.qr_size)) if method.qr_size else b""

    def keep(step: MountContext) -> Response:
        inner = core_context(step)
        records = identities(inner).mfa
        # Other requests may have run while the image was drawn, so the entity and the method are looked up again.
        if _method_for(inner, body).id in records.authenticators(body.entity_id):
            return Response(warnings=[f'Entity already has a secret for MFA method "{method.name}"'])
        records.set_authenticator(body.entity_id, method.id, Authenticator(key))
        return Response({"barcode": base64_text.encode(image), "url": url})

    return keep
