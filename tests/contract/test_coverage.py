"""Everything built in that calls an external system has a contract test here, or only reads.

A test module names what it tests in the list `COVERS`.
"""

import ast
from pathlib import Path

from conclave import engines, methods

ONLY_READS = {
    "method cert": "fetches CRLs and OCSP responses",
    "method github": "looks up a user and its teams",
    "method jwt": "fetches keys, tokens and groups",
    "method kubernetes": "has tokens reviewed, which stores nothing",
    "method oidc": "as jwt",
    "method okta": "checks a login, and looks up groups",
    "method radius": "checks a password",
}


def built_in():
    registries = {"engine": engines.REGISTRY, "method": methods.REGISTRY, "database": engines.DATABASES}
    return {f"{group} {name}": kind for group, registry in registries.items() for name, kind in registry.items()}


def covered(check="check_contract"):
    return {
        name
        for path in Path(__file__).parent.glob("test_*.py")
        if f"{check}(" in (text := path.read_text("utf-8"))
        for node in ast.parse(text).body
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "COVERS"
        for name in ast.literal_eval(node.value)
    }


def test_whatever_calls_an_external_system_has_a_contract_test_or_only_reads():
    kinds = built_in()
    accounted = {kinds[name] for name in (*covered(), *ONLY_READS)}  # by class, because some have several names

    calling = {name for name, kind in kinds.items() if name.startswith("database ") or kind.calls_outside}

    assert {name for name in calling if kinds[name] not in accounted} == set()


def test_whatever_rotates_its_own_credential_is_checked_for_that():
    kinds = built_in()
    checked = {kinds[name] for name in covered("check_proof") & covered("check_schedule")}

    # The root of pki is a CA, and no credential.
    assert {
        kind for kind in kinds.values() if kind is not kinds["engine pki"] and hasattr(kind, "rotate_root")
    } <= checked
