"""docs/reference/pki.md states the limits that the code enforces."""

from pathlib import Path

from conclave.engines.pki.encoding import fields, formats, settings
from conclave.engines.pki.issuance import roles
from conclave.engines.pki.operations import downloads, imports, listings
from conclave.engines.pki.store import catalog


def test_the_table_of_limits() -> None:
    page = (Path(__file__).parents[3] / "docs" / "reference/pki.md").read_text(encoding="utf-8")
    limits = [
        f"{catalog.ISSUERS_MAX} issuers",
        f"{fields.NAMES_MAX} alternative names of {fields.TEXT_CHARACTERS_MAX:,} characters; {settings.URLS_MAX} URLs",
        f"{roles.DOMAINS_MAX:,} domains, of which {roles.PATTERNS_MAX} globs",
        f"{formats.OBJECT_CHARACTERS_MAX >> 10} KiB for a CSR",
        f"{imports.BUNDLE_CHARACTERS_MAX >> 10} KiB and {imports.BUNDLE_OBJECTS_MAX} objects",
        f"{listings.SERIALS_MAX:,} serial numbers in one response, {listings.DETAILED_MAX:,} with details",
        f"{downloads.JSON_CRL_BYTES_MAX >> 20} MiB within JSON",
    ]

    assert [limit for limit in limits if limit not in page] == []
