"""A token needs a matching rule, and must satisfy every one."""

import json
from collections import Counter
from fnmatch import fnmatchcase
from random import Random

import pytest

from conclave.engines.kubernetes_signer.rules import PATTERNS_MAX
from conclave.sdk import InvalidRequest, Response
from tests.clients import rejection
from tests.engines.kubernetes_signer.signer import ISSUER, MOUNT, encoded


def test_a_rule_is_written_changed_listed_and_deleted(signer):
    signer.write("rules/ci", namespaces=" ci-*, build ,build", max_ttl="15m")
    signer.write("rules/ci", audiences=["registry"])

    assert signer.read("rules/ci") == {
        "namespaces": ["ci-*", "build"],
        "service_accounts": ["*"],
        "audiences": ["registry"],
        "max_ttl": 900,
        "deny": False,
    }
    assert signer.vault.keys(f"{MOUNT}/rules") == ["all", "ci"]
    assert signer.vault.keys(f"{MOUNT}/rules", query={"limit": "1"}) == ["all"]
    assert signer.vault.keys(f"{MOUNT}/rules", query={"after": "all"}) == ["ci"]
    signer.vault.delete(f"{MOUNT}/rules/ci")
    assert rejection(signer.vault.read(f"{MOUNT}/rules/ci")) == "NotFound"


def test_an_account_without_a_rule_gets_no_token(signer):
    signer.write("rules/all", namespaces="shop", service_accounts="web-*")

    assert signer.token(signer.claims(account="web-1"))
    assert signer.denial(signer.claims(account="db")) == "no rule allows tokens for shop/db"
    assert signer.denial(signer.claims("bank", "web-1")) == "no rule allows tokens for bank/web-1"


def test_a_narrow_rule_limits_a_broad_one(signer):
    signer.write("rules/ci", namespaces="ci", max_ttl="15m")

    assert signer.token(signer.claims("ci", ttl=900))
    assert signer.token(signer.claims("shop", ttl=86_400))
    assert (
        signer.denial(signer.claims("ci", ttl=901))
        == 'rule "ci" limits tokens for ci/web to 15m0s, but 15m1s was requested'
    )


def test_a_narrow_rule_does_not_widen_a_broad_one(signer):
    signer.write("rules/all", max_ttl="2h")

    written = signer.write("rules/shop", namespaces="shop", max_ttl="48h")

    assert "max_token_ttl" in written.warnings[0]
    assert signer.denial(signer.claims(ttl=10**6)).startswith('rule "all" limits tokens for shop/web to 2h0m0s')


def test_each_audience_must_be_allowed(signer):
    signer.write("rules/shop", namespaces="shop", audiences="db,cache-*")

    assert signer.token(signer.claims(aud=["db", "cache-1"]))
    assert (
        signer.denial(signer.claims(aud=["db", "cloud"]))
        == 'rule "shop" limits tokens for shop/web to the audiences "db, cache-*", but "cloud" was requested'
    )


def test_a_denial_wins_until_it_is_lifted(signer):
    signer.write("rules/web", namespaces="shop", service_accounts="web", audiences=ISSUER)

    signer.write("rules/web", deny=True)

    assert signer.denial(signer.claims()) == 'rule "web" denies tokens for shop/web'
    assert signer.token(signer.claims(account="db"))
    signer.write("rules/web", deny=False)
    assert signer.token()


def test_the_denial_of_an_extended_token_names_the_api_servers_flag(signer):
    signer.write("rules/all", max_ttl="2h")
    claims = signer.claims(ttl=86_400)
    claims["kubernetes.io"]["warnafter"] = signer.now + 3607

    assert "--service-account-extend-token-expiration" in signer.denial(claims)


@pytest.mark.parametrize(
    ("name", "fields", "message"),
    [
        ("a", {"namespaces": None}, "missing namespaces"),
        ("a", {"service_accounts": " "}, "missing service_accounts"),
        ("a", {"namespaces": "Kube-System"}, "only lower-case letters"),
        ("a", {"service_accounts": "shop/web"}, "only lower-case letters"),
        ("a", {"max_ttl": "9m"}, "at least 10m"),
        ("a", {"deny": True, "audiences": "cloud"}, "deny applies to all audiences"),
        ("a", {"audiences": ["x" * 254]}, "audiences"),
        ("a", {"audiences": [str(each) for each in range(PATTERNS_MAX - 3)]}, f"at most {PATTERNS_MAX} patterns"),
        ('a"b', {}, "a name has at most"),
        ("a" * 129, {}, "a name has at most"),
    ],
)
def test_an_invalid_rule_is_not_stored(signer, name, fields, message):
    assert message in signer.rejected(f"rules/{name}", **{"namespaces": "*"} | fields)
    assert signer.vault.keys(f"{MOUNT}/rules") == ["all"]


# -- any rules, and any claims --

NAMESPACES = ["shop", "shop-test", "kube-system"]
ACCOUNTS = ["web", "web-2", "admin"]
AUDIENCES = ["db", "db-2", "cloud"]
MAX_TOKEN_TTL = 86_400
CLOCK = 60


class Members(list[tuple[str, object]]):
    """A JSON object as its pairs, which may repeat a name."""

    def text(self):
        pairs = (
            f"{json.dumps(name)}:{each.text() if isinstance(each, Members) else json.dumps(each)}"
            for name, each in self
        )
        return "{" + ",".join(pairs) + "}"

    def read(self, *, keeps_first, fold):
        """Return the object as one kind of parser sees it."""
        return {
            fold(name): each.read(keeps_first=keeps_first, fold=fold) if isinstance(each, Members) else each
            for name, each in (reversed(self) if keeps_first else self)
        }


def members_of(value):
    return Members((name, members_of(each)) for name, each in value.items()) if isinstance(value, dict) else value


def any_rule(random):
    def patterns(names):
        return random.sample([*names, "*", "*", names[0] + "*", "*-*"], random.randint(1, 2))

    scope = {"namespaces": patterns(NAMESPACES), "service_accounts": patterns(ACCOUNTS)}
    limits = {"audiences": random.choice([[], patterns(AUDIENCES)]), "max_ttl": random.choice([0, 600, 3600, 10**6])}
    return scope | ({"deny": True} if random.random() < 0.15 else limits)


def any_claims(random, signer):
    ttl = random.choice([600, 600, 601, 3600, 3601, MAX_TOKEN_TTL, MAX_TOKEN_TTL + 1])
    audiences = random.choice([random.choice(AUDIENCES), random.sample(AUDIENCES, random.randint(1, 2))])
    begins = signer.now + random.choice([0, 0, 0, 0, -CLOCK, CLOCK, CLOCK + 1, 10**6])
    times = {"iat": begins, "nbf": begins, "exp": begins + ttl}
    return signer.claims(random.choice(NAMESPACES), random.choice(ACCOUNTS), aud=audiences, **times)


def tamper(random, members, other):
    """Change one member at some depth, with a value from the claims of another token."""
    at = random.randrange(len(members))
    name, value = members[at]
    taken = dict(other).get(name, value)
    if isinstance(value, Members) and value and isinstance(taken, Members) and random.random() < 0.7:
        tamper(random, value, taken)
        return
    shifted = value + random.choice([-(10**6), CLOCK, CLOCK + 1, 10**6, 0.5]) if isinstance(value, int) else taken
    changed = random.choice([taken, taken, shifted, shifted, None, [], ""])
    added = random.choice([name, name.upper(), name.replace("s", "\N{LATIN SMALL LETTER LONG S}")]), changed
    members[at : at + 1] = random.choice([[], [(name, changed)], [(name, value), added], [added, (name, value)]])


def is_within(rules, claims, now):
    """Whether claims satisfy the rules as the manual states them; this shares no code with the engine."""

    def fits(patterns, text):
        return any(fnmatchcase(text, pattern) for pattern in patterns)

    namespace, account = claims["kubernetes.io"]["namespace"], claims["kubernetes.io"]["serviceaccount"]["name"]
    audiences = [claims["aud"]] if isinstance(claims["aud"], str) else claims["aud"]
    matching = [
        rule for rule in rules if fits(rule["namespaces"], namespace) and fits(rule["service_accounts"], account)
    ]
    limit = min([MAX_TOKEN_TTL, *(rule["max_ttl"] for rule in matching if rule.get("max_ttl"))])
    return bool(
        (claims["iss"], claims["sub"]) == (ISSUER, f"system:serviceaccount:{namespace}:{account}")
        and matching
        and not any(rule.get("deny") for rule in matching)
        and audiences
        and all(fits(rule.get("audiences") or ["*"], audience) for rule in matching for audience in audiences)
        and claims["iat"] <= now + CLOCK
        and claims["exp"] <= claims["iat"] + limit
    )


@pytest.mark.parametrize("seed", range(3))
def test_no_signed_claims_exceed_the_rules_however_a_verifier_parses_them(signer, seed):
    random, counts = Random(seed), Counter()
    for _ in range(12):
        rules = {name: any_rule(random) for name in ("all", "b", "c", "d")}
        for name, rule in rules.items():
            signer.vault.delete(f"{MOUNT}/rules/{name}")
            signer.write(f"rules/{name}", **rule)
        for changes in random.choices([0, 1, 1, 2], k=80):
            members = members_of(any_claims(random, signer))
            for _ in range(changes):
                tamper(random, members, members_of(any_claims(random, signer)))

            outcome = signer.vault.write(f"{MOUNT}/sign", {"claims": encoded(members.text())})

            assert isinstance(outcome, Response | InvalidRequest), members.text()
            is_signed = isinstance(outcome, Response)
            counts[is_signed, bool(changes)] += 1
            if is_signed or not changes:  # Unchanged claims within the rules must also be signed.
                views = [
                    members.read(keeps_first=first, fold=fold)
                    for first in (True, False)
                    for fold in (str, str.casefold)
                ]
                assert {is_within(rules.values(), view, signer.now) for view in views} == {is_signed}, (
                    rules,
                    members.text(),
                )

    assert len(counts) == 4, "signed and denied claims, with and without changes"
