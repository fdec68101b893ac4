"""An explanation agrees with the ACL, and the proposed policy grants the request and nothing else."""

from random import Random

import pytest
from msgspec import structs

from conclave.core.policy.acl import Acl
from conclave.core.policy.language import parse_policy
from conclave.core.policy.rules import ROOT_POLICY, Policy
from conclave.core.policy.targets import Target
from conclave.sdk.engine import Operation
from conclave.system.access.policies.explain import Explanation, Query, explain

SEGMENTS = ("a", "b", "ab")
CAPABILITIES = ("read", "update", "create", "delete", "list", "patch", "sudo")
OPERATIONS = (Operation.READ, Operation.UPDATE, Operation.CREATE, Operation.DELETE, Operation.LIST)


def asked(text: str, path: str = "secret/data/app", operation: Operation = Operation.READ) -> Explanation:
    return explain(Query([parse_policy("p", text)], Target(path), operation))


def test_the_deciding_rule_is_named_with_its_line() -> None:
    found = asked(
        'path "secret/*" { capabilities = ["update"] }\n\npath "secret/data/*" {\n  capabilities = ["read"]\n}'
    )

    assert found.is_allowed
    assert [(rule.policy, rule.line, rule.path) for rule in found.deciding] == [("p", 3, "secret/data/*")]
    assert [(rule.line, rule.path) for rule in found.outranked] == [(1, "secret/*")]
    assert found.reason == "'read' is granted by policy 'p', line 3"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('path "other/*" { capabilities = ["read"] }', "no rule covers 'secret/data/app'"),
        ('path "secret/*" { capabilities = ["list"] }', "lacks 'read'"),
        ('path "secret/data/app" { capabilities = ["deny"] }', "denied by policy 'p', line 1"),
    ],
)
def test_a_rejection_has_its_reason(text: str, reason: str) -> None:
    found = asked(text)

    assert not found.is_allowed
    assert reason in found.reason


def test_a_denial_of_the_very_path_cannot_be_lifted_by_another_rule() -> None:
    assert asked('path "secret/data/app" { capabilities = ["deny"] }').grant == ""


def test_the_root_policy_explains_itself() -> None:
    assert explain(Query([ROOT_POLICY], Target("x"), Operation.READ)).reason == "the policy 'root' allows everything"


def random_policies(random: Random) -> list[Policy]:
    """Return some policies whose rules often cover the same paths."""
    texts = []
    for _ in range(random.randint(1, 3)):
        text = ""
        for _ in range(random.randint(1, 4)):
            parts = [random.choice((*SEGMENTS, "+")) for _ in range(random.randint(1, 3))]
            path = "/".join(parts) + random.choice(("", "", "/", "*", "/*")).replace(
                "*", "*" if parts[-1] != "+" else ""
            )
            chosen = ["deny"] if random.random() < 0.15 else random.sample(CAPABILITIES, random.randint(1, 4))
            text += f'path "{path}" {{ capabilities = {chosen} }}\n'.replace("'", '"')
        texts.append(text)
    return [parse_policy(f"p{number}", text) for number, text in enumerate(texts)]


def rights(policies: list[Policy]) -> dict[tuple[str, str], bool]:
    """Return what is allowed at all short paths."""
    acl = Acl.compile(policies)
    paths = [f"{a}{rest}" for a in SEGMENTS for rest in ("", "/a", "/b", "/ab", "/a/b", "/b/a", "/a/ab")]
    return {(path, each): bool(acl.check(path, each, parameters=dict)) for path in paths for each in OPERATIONS}


@pytest.mark.threads
@pytest.mark.parametrize("part", range(10))
def test_explanations_agree_with_decisions_and_grants_are_exact(part: int) -> None:
    random = Random(part)
    for _ in range(500):
        policies = random_policies(random)
        path = "/".join(random.choice(SEGMENTS) for _ in range(random.randint(1, 3)))
        operation = random.choice(OPERATIONS)
        question = Query(policies, Target(path), operation)
        found = explain(question)

        assert found.is_allowed == bool(Acl.compile(policies).check(path, operation, parameters=dict))
        if found.deciding:
            named = {(rule.policy, rule.line) for rule in found.deciding}
            others = [
                structs.replace(each, rules=tuple(rule for rule in each.rules if (each.name, rule.line) not in named))
                for each in policies
            ]
            after = explain(structs.replace(question, policies=others))
            assert after.is_allowed != found.is_allowed or after.deciding != found.deciding
        if found.grant:
            before, changed = rights(policies), rights([*policies, parse_policy("grant", found.grant)])
            different = {key for key, allowed in changed.items() if allowed != before[key]}
            assert different <= {(path, operation)}
            assert Acl.compile([*policies, parse_policy("grant", found.grant)]).check(path, operation, parameters=dict)


def test_a_proposed_rule_keeps_the_events_of_the_rule_that_it_outranks() -> None:
    text = 'path "secret/*" { capabilities = ["subscribe"] subscribe_event_types = ["kv*"] }'

    acl = Acl.compile([parse_policy("p", f"{text}\n{asked(text).grant}")])

    assert acl.check("secret/data/app", Operation.READ, parameters=dict)
    assert acl.may_subscribe("secret/data/app", "kv-v2/data-write")


@pytest.mark.parametrize(("parameter", "is_allowed"), [("a", False), ("b", False), ("c", True)])
def test_a_proposed_rule_keeps_the_conditions_of_all_rules_that_it_outranks(parameter: str, is_allowed: bool) -> None:
    text = 'path "kv/*" { capabilities = ["update"] denied_parameters = { "NAME" = [] } }'
    policies = [parse_policy(name, text.replace("NAME", name)) for name in ("a", "b")]

    proposed = explain(Query(policies, Target("kv/x"), Operation.READ)).grant
    acl = Acl.compile([*policies, parse_policy("grant", proposed)])

    assert acl.check("kv/x", Operation.READ, parameters=dict)
    assert bool(acl.check("kv/x", Operation.UPDATE, parameters=lambda: {parameter: 1})) == is_allowed


@pytest.mark.parametrize(
    "text",
    [
        'path "secret/*" { capabilities = ["update"] expiration = "2100-01-01T00:00:00Z" }',
        'path "secret/*" { capabilities = ["update"] expiration = 0 }',
        'path "secret/data/app/*" { capabilities = ["list"] expiration = "2100-01-01T00:00:00Z" }',
    ],
)
def test_no_rule_is_proposed_that_would_outlast_the_rule_that_it_repeats(text: str) -> None:
    assert asked(text).grant == ""


def test_no_rule_is_proposed_that_would_lift_a_condition_of_a_listing() -> None:
    assert asked('path "secret/data/app/*" { capabilities = ["list"] min_wrapping_ttl = "10s" }').grant == ""


def test_no_rule_is_proposed_that_would_outlast_the_policy_that_it_repeats() -> None:
    policy = structs.replace(parse_policy("p", 'path "kv/*" { capabilities = ["update"] }'), expires_ns=10)

    assert explain(Query([policy], Target("kv/x"), Operation.READ)).grant == ""


@pytest.mark.parametrize("path", ["secret/data/app", "other/*"])
def test_an_expiring_rule_that_is_not_repeated_does_not_prevent_a_proposal(path: str) -> None:
    text = f'path "{path}" {{ capabilities = ["update"] expiration = "2100-01-01T00:00:00Z" }}'

    assert asked(text).grant == 'path "secret/data/app" {\n  capabilities = ["read"]\n}'
