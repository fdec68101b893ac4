"""Detects a configuration under which two LDAP users could share one entity, and so its policies. Pure.

A login's *alias* selects its entity. By default, the alias is the value of the attribute `userattr` in the user's entry.

The name that a user types must find exactly one entry. If the search compares that name with `userattr`, this proves that the
value is unique. But suppose that it compares the name with `mail`, and `userattr` is `cn`. Two people with the `cn` "Kim Lee"
can then both log in, and get the same alias. `username_as_alias` prevents that, because it makes the typed name the alias.
`method.py` turns it on for a write that would create this risk, unless the write sets that field.
"""

from typing import Final

from conclave.methods.ldap.names import name_sources
from conclave.methods.ldap.settings import Config

_UNIQUE: Final = frozenset({"samaccountname", "userprincipalname", "distinguishedname", "entrydn", "entryuuid"})
"""The directory itself ensures that no two entries have the same value in these attributes."""


def merges_namesakes(config: Config) -> bool:
    """Whether two users who can both log in may get the same alias."""
    if config.username_as_alias or config.userattr in _UNIQUE:
        return False
    # Without a search or a UPN domain, the typed name is the value of `userattr` in the entry's DN, which is unique.
    binds_by_dn = not (config.has_reader or config.discoverdn or config.upndomain)
    if binds_by_dn:
        return False
    # `name_sources` are the attributes with which the search compares the typed name.
    return all(source.attribute.lower() != config.userattr for source in name_sources(config))
