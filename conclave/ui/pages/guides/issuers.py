"""The pages of a pki or ssh issuer, and of a pki key.

They reuse the generic page of a record, which is built from the engine's declared routes (`pages/declared/records.py`). That
page would take its title from the address, which has an id. These pages show the name instead, and a pki issuer's also shows
its certificate.
"""

import time
from typing import Any, Final, override

from starlette.responses import Response

from conclave.sdk.fields.descriptions import fields_of
from conclave.ui.context import PageContext
from conclave.ui.pages.declared import records
from conclave.ui.pages.declared.places import Place
from conclave.ui.pages.declared.values import rows_of
from conclave.ui.pages.engines.certificates import describe
from conclave.ui.pages.engines.pki import file_name_of
from conclave.ui.routing import page
lazy from conclave.engines.pki.store.catalog import IssuerSettings

_LEAF_NOT_AFTER_LABELS: Final = {
    "err": "Rejected",
    "truncate": "Shortened",
    "permit": "Allowed",
    "always_enforce_err": "Rejected, also intermediates",
}
"""Labels for an issuer's `leaf_not_after_behavior`: what happens to a certificate that would outlive the issuer."""


@page("issuer/{reference}", engine="pki")
async def pki_issuer(ctx: PageContext, reference: str) -> Response:
    record = await ctx.api.read(f"{ctx.mount.path}issuer/{reference}")
    described = describe(record["certificate"], record.get("revocation_time", 0))
    record["leaf_not_after_behavior"] = _LEAF_NOT_AFTER_LABELS[record["leaf_not_after_behavior"]]
    pem = record.pop("certificate")
    chain = record.pop("ca_chain")
    return await _record_page(
        ctx,
        listing="issuers",
        reference=reference,
        name=record["issuer_name"] or described.summary.name,
        template="engines/pki/issuer.html",
        rows=rows_of(record, fields_of(IssuerSettings)),
        certificate=described,
        pem=pem,
        chain=chain,
        file_name=file_name_of(described.summary),
        now=time.time(),
    )


@page("key/{reference}", engine="pki")
async def pki_key(ctx: PageContext, reference: str) -> Response:
    record = await ctx.api.read(f"{ctx.mount.path}key/{reference}")
    return await _record_page(ctx, "keys", reference, record["key_name"] or reference)


@page("issuer/{reference}", engine="ssh")
async def ssh_issuer(ctx: PageContext, reference: str) -> Response:
    record = await ctx.api.read(f"{ctx.mount.path}issuer/{reference}")
    return await _record_page(ctx, "issuers", reference, record["issuer_name"] or reference)


async def _record_page(
    ctx: PageContext, listing: str, reference: str, name: str, template: str = "declared/record.html", **more: Any
) -> Response:
    """Show the generic page of a record, under another name.

    Args:
        listing: the path of the engine's list that has the record.
        reference: the record's id or name, as in the address.
        name: the page's title.
        template: may extend the usual one. It gets the usual values, and `more`, which overrides them.
    """
    place = _Extended(ctx, template, {"title": name, "name": name, **more})
    collection = place.outline.collection_at(listing)
    assert collection is not None, f"the engine lists {listing}"
    assert collection.item is not None, f"the engine reads the items of {listing}"
    return await records.record_page(records.Record(place, collection.item, collection, reference))


class _Extended(Place):
    """The generic page renders through its `Place`. This one substitutes its own template, and adds its values."""

    def __init__(self, ctx: PageContext, template: str, values: dict[str, Any]) -> None:
        super().__init__(ctx)
        self._template = template
        self._values = values

    @override
    def render(self, template: str, /, **values: Any) -> Response:
        return self.ctx.render(self._template, **(values | self._values))
