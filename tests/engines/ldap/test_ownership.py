"""Which changes of a creation can be checked in advance."""

from unittest.mock import AsyncMock

import pytest

from conclave.engines.ldap.ldif import parse_ldif
from conclave.engines.ldap.ownership import check_absent
from tests.support.fakes import on_loop

RENAME = "dn: ou=old,dc=x\nchangetype: modrdn\nnewrdn: ou=new\ndeleteoldrdn: 1\n\n"


@pytest.mark.parametrize(
    "later",
    ["dn: cn=a,ou=new,dc=x\nobjectClass: person", "dn: ou=new,dc=x\nchangetype: modify\nadd: member\nmember: cn=a"],
)
@on_loop
async def test_what_a_renamed_entry_brings_along_is_not_known_to_be_absent(later, monkeypatch):
    monkeypatch.setattr("conclave.engines.ldap.ownership._exists", AsyncMock(side_effect=[False, True, False]))

    assert await check_absent(None, parse_ldif(RENAME + later), "password") == {1}
