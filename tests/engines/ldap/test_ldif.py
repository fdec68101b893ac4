"""LDIF as RFC 2849 describes it."""

import pytest

from conclave.engines.ldap.ldif import CHARACTERS_MAX, RECORDS_MAX, LdifError, parse_ldif
from conclave.sdk.connectors.ldap_client import EntryChange, ValueChange


def test_a_record_without_a_changetype_adds_its_entry() -> None:
    text = (
        "version: 1\n# people\ndn: cn=bob,dc=example\nobjectClass: top\nobjectClass: person\ncn: bob\nsn:: Yi5vLmI=\n"
    )

    assert parse_ldif(text) == [
        EntryChange(
            "add",
            "cn=bob,dc=example",
            [
                ValueChange("add", "objectClass", [b"top", b"person"]),
                ValueChange("add", "cn", [b"bob"]),
                ValueChange("add", "sn", [b"b.o.b"]),
            ],
        )
    ]


def test_each_kind_of_change_is_understood() -> None:
    text = """\
dn: cn=bob,dc=example
changetype: modify
replace: userPassword
userPassword: a: b
-
delete: mail
-
add: phone
phone: 1
phone: 2

dn: cn=bob,dc=example
changetype: delete


dn: cn=al,dc=example
changetype: modrdn
newrdn: cn=alice
deleteoldrdn: 0
newsuperior: ou=people,dc=example
"""

    modified, deleted, renamed = parse_ldif(text.replace("\n", "\r\n"))

    assert modified.changes == [
        ValueChange("replace", "userPassword", [b"a: b"]),
        ValueChange("delete", "mail", []),
        ValueChange("add", "phone", [b"1", b"2"]),
    ]
    assert deleted == EntryChange("delete", "cn=bob,dc=example")
    assert (renamed.kind, renamed.new_name, renamed.keeps_old_name, renamed.new_parent) == (
        *("rename", "cn=alice", True, "ou=people,dc=example"),
    )


def test_folded_lines_are_one_and_comments_are_none() -> None:
    text = "dn: cn=bo\n b,dc=example\n# a comment\n  that goes on\nchangetype: del\n ete\n"

    assert parse_ldif(text) == [EntryChange("delete", "cn=bob,dc=example")]


def test_names_are_escaped_where_a_line_holds_a_dn_and_nowhere_else() -> None:
    template = "dn: cn={},dc=example\nobjectClass: group\ncn: {}\nmember: cn={},dc=example\ndescription: {}\n"

    (entry,) = parse_ldif(template.replace("{}", "a,b"), template.replace("{}", r"a\,b"))

    assert entry.dn == r"cn=a\,b,dc=example"
    assert [each.values for each in entry.changes[1:]] == [[b"a,b"], [rb"cn=a\,b,dc=example"], [b"a,b"]]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("", "no entry"),
        ("\n# nothing\n", "no entry"),
        ("smile", "line 1: expected a name, a colon and a value"),
        ("cn: bob", "begins with the line 'dn'"),
        ("dn: bob\nobjectClass: a", "no distinguished name"),
        ("dn: cn=a\ncn: a", "no objectClass"),
        ("dn: cn=a\nchangetype: smile", "changetype must be"),
        ("dn: cn=a\nchangetype: delete\ncn: a", "line 3: nothing can follow"),
        ("dn: cn=a\nchangetype: modify", "nothing is modified"),
        ("dn: cn=a\nchangetype: modify\ncn: a", "begins with add"),
        ("dn: cn=a\nchangetype: modify\nadd: cn\nsn: a", "expected a value of 'cn'"),
        ("dn: cn=a\nchangetype: modrdn\ndeleteoldrdn: 1", "newrdn"),
        ("dn: cn=a\nchangetype: modrdn\nnewrdn: cn=b\nsn: a", "'sn' cannot stand"),
        ("dn: cn=a\nobjectClass: a\n-\n", "'-' only stands in a modification"),
        ("dn: cn=a\nobjectClass:: ?", "no Base64"),
        ("dn:: /w==\nobjectClass: a", "not UTF-8"),
        ("dn: cn=a\nphoto:< file:///etc/passwd", "files and URLs"),
        ("dn: cn=a\ncontrol: 1.2.3\nchangetype: delete", "controls"),
        ("version: 2\ndn: cn=a\nobjectClass: a", "only version 1"),
        ("dn: cn=a\nobjectClass: a\n\n" * (RECORDS_MAX + 1), "more than"),
        ("#" * (CHARACTERS_MAX + 1), "more than"),
    ],
)
def test_what_is_no_ldif_is_rejected_with_the_reason(text: str, cause: str) -> None:
    with pytest.raises(LdifError) as rejected:
        parse_ldif(text)

    assert cause in str(rejected.value)


def test_a_text_whose_lines_depend_on_escaping_is_rejected() -> None:
    with pytest.raises(LdifError, match="depend"):
        parse_ldif("dn: cn=a\nobjectClass: a", "dn: cn=a\n\nobjectClass: a")
