"""No page has a recipe that works today and does harm later. This also covers pages whose commands need a cloud."""

import re

import pytest

from tests.support.manual import DOCS, blocks_of

PAGES = [*DOCS.glob("guides/**/*.md"), *DOCS.glob("tutorials/*.md")]
COMMANDS = [
    line for page in PAGES for block in blocks_of(str(page)) for line in block.commands.replace("\\\n", "").splitlines()
]
RULES = {
    "a machine prints no token": (
        r"login .*-method=(approle|aws|azure|cert|gcp|jwt|kubernetes)|write .*auth/\w+/login",
        r"=\$\(.*(-token-only|-field=token)|>/dev/null",
    ),
    "a role has a lifetime": (r"write auth/\w+/(role|certs)/[\w-]+ ", "token_(ttl|period)="),
    "a person's login ends": (
        r"write .*auth/(userpass/users/\w+|oidc/role/\w+|(github|ldap|okta|radius)/config) ",
        "token_max_ttl=",
    ),
    "a CA has a key usage": (r"openssl req -x509 (?!-CA)", "keyCertSign"),
    "a search covers rotated files": (r"^(?!tail| *file_path).*audit\.log", r"audit\.log\*"),
}
"""The commands to which a rule applies, and what they must contain."""


@pytest.mark.parametrize("rule", RULES)
def test_all_commands_follow_the_rule(rule):
    kind, needed = RULES[rule]

    commands = [each for each in COMMANDS if re.search(kind, each)]

    assert commands
    assert [each for each in commands if not re.search(needed, each)] == []


def test_no_key_is_in_a_directory_that_a_reboot_empties():
    files = [*DOCS.rglob("*.md"), *DOCS.parent.glob("examples/*/src/**/*.py"), *DOCS.parent.glob("deploy/**/*.hcl")]

    assert [each for each in files if re.search(r"file:///(run|var/run|tmp|dev/shm)/", each.read_text("utf-8"))] == []
