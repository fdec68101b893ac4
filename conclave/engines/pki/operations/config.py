"""The operations on a pki mount's settings, and on its default issuer and default key.

A write changes only the fields that it contains: `merged` takes those from the body, and the others from the stored settings.
The two defaults are stored in the *catalog*, with the mount's issuers and keys (`store/catalog.py`).
"""

from typing import Annotated

from msgspec import Meta, Struct, structs

from conclave.engines.pki.encoding import settings
from conclave.engines.pki.encoding.fields import String, merged
from conclave.engines.pki.encoding.settings import Cluster, CrlSettings, Urls
from conclave.engines.pki.store import crl
from conclave.engines.pki.store.catalog import DEFAULT, catalog_of, editable_catalog
from conclave.sdk import Context, Engine, InvalidRequest, MountContext, Response, hints, operation, refers_to
from conclave.sdk.formats import clean_value


class SetDefault(Struct):
    """The choice of a default issuer."""

    default: Annotated[
        String,
        Meta(description="The name or id of the new default issuer."),
        refers_to("issuers", name_key="issuer_name"),
    ] = ""


class SetDefaultKey(Struct):
    """The choice of a default key."""

    default: Annotated[
        String,
        Meta(description="Required. The name or id of the new default key."),
        refers_to("keys", name_key="key_name"),
    ] = ""


class SetDefaultIssuer(SetDefault):
    """The fields of `config/issuers`."""

    default_follows_latest_issuer: Annotated[
        bool | None, Meta(description="Make each new issuer that has a key the default.")
    ] = None


class ConfigOperations(Engine):
    @operation("config/cluster", read=True)
    @hints(title="Cluster addresses")
    def read_cluster(self, ctx: Context) -> Response:
        """Return the addresses of this mount."""
        return Response(structs.asdict(settings.cluster_of(ctx.storage)))

    @operation("config/cluster", update=Cluster)
    def write_cluster(self, ctx: Context, body: Cluster) -> Response:
        """Change the addresses of this mount, for ACME and for templates in URLs."""
        sent = Cluster(path=clean_value(body.path), aia_path=clean_value(body.aia_path))
        cluster = merged(ctx, settings.cluster_of(ctx.storage), sent)
        for name, url in structs.asdict(cluster).items():
            if url:
                settings.check_url(url, name)
        ctx.storage.put(settings.CLUSTER, cluster)
        return self.read_cluster(ctx)

    @operation("config/urls", read=True)
    def read_urls(self, ctx: Context) -> Response:
        """Return the URLs that new certificates contain."""
        return Response(structs.asdict(settings.urls_of(ctx.storage)))

    @operation("config/urls", update=Urls)
    def write_urls(self, ctx: Context, body: Urls) -> Response:
        """Change the URLs that new certificates contain."""
        urls = merged(ctx, settings.urls_of(ctx.storage), body)
        urls.check(has_templates=urls.enable_templating)
        ctx.storage.put(settings.URLS, urls)
        return self.read_urls(ctx)

    @operation("config/crl", read=True)
    def read_crl_settings(self, ctx: Context) -> Response:
        """Return the options of CRLs and OCSP."""
        return Response(structs.asdict(settings.crl_settings_of(ctx.storage)))

    @operation("config/crl", update=CrlSettings)
    def write_crl_settings(self, ctx: MountContext, body: CrlSettings) -> Response:
        """Change the options of CRLs and OCSP, which rebuilds the CRLs."""
        current = settings.crl_settings_of(ctx.storage)
        changed = merged(ctx, current, body)
        changed.max_crl_entries = changed.max_crl_entries or current.max_crl_entries  # Clients send 0 for no change.
        changed.check()
        if changed != current:
            ctx.storage.put(settings.CRL, changed)
            crl.refresh(ctx, catalog_of(ctx.storage).authorities())
        return self.read_crl_settings(ctx)

    @operation("config/issuers", read=True)
    @hints(title="Default issuer")
    def read_default_issuer(self, ctx: Context) -> Response:
        """Return the default issuer."""
        catalog = catalog_of(ctx.storage)
        return Response(
            {"default": catalog.default_issuer, "default_follows_latest_issuer": catalog.default_follows_latest_issuer}
        )

    @operation("config/issuers", update=SetDefaultIssuer)
    def write_default_issuer(self, ctx: Context, body: SetDefaultIssuer) -> Response:
        """Change the default issuer, or how it is chosen; one field is required."""
        catalog = editable_catalog(ctx.storage)
        if body.default_follows_latest_issuer is not None:
            catalog.default_follows_latest_issuer = body.default_follows_latest_issuer
        # A request with neither field enters this branch, too, so that `_reference` rejects it.
        if body.default or body.default_follows_latest_issuer is None:
            issuer = catalog.issuer(_reference(body, "issuer"), InvalidRequest)  # the error for an unknown issuer
            catalog.default_issuer = issuer.id
            if not issuer.key_id:
                ctx.warn("the default issuer has no key; it cannot sign certificates or CRLs until its key is imported")
        catalog.save(ctx)
        return self.read_default_issuer(ctx)

    # The web interface asks for a confirmation of a write whose path has "replace". `destroys=""` turns that off.
    @operation("root/replace", update=SetDefault)
    @hints(title="Replace the default issuer", destroys="")
    def replace_root(self, ctx: Context, body: SetDefault) -> Response:
        """Make an issuer the default. Without the field `default`, that is the issuer named `next`."""
        return self.write_default_issuer(ctx, SetDefaultIssuer(default=body.default or "next"))

    @operation("config/keys", read=True)
    @hints(title="Default key")
    def read_default_key(self, ctx: Context) -> Response:
        """Return the default key."""
        return Response({"default": catalog_of(ctx.storage).default_key})

    @operation("config/keys", update=SetDefaultKey)
    def write_default_key(self, ctx: Context, body: SetDefaultKey) -> Response:
        """Set the default key."""
        catalog = editable_catalog(ctx.storage)
        catalog.default_key = catalog.key(_reference(body, "key"), InvalidRequest).id
        catalog.save(ctx)
        return self.read_default_key(ctx)


def _reference(body: SetDefault | SetDefaultKey, kind: str) -> str:
    if body.default in ("", DEFAULT):
        raise InvalidRequest(f"Invalid {kind} specification; must be non-empty and can't be 'default'.")
    return body.default
