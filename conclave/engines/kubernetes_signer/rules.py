"""rules/NAME: which service accounts get tokens, for how long, and for which audiences.

Kubernetes' API server asks this engine to sign the `Claims` of a service account's token, and `check_rules` decides.

A token needs a rule that matches its account, and must satisfy every such rule. So rules have no order, and a narrow rule
limits what a broad one allows. All rules are one record, which each process keeps decoded.
"""

import re
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, field, structs

from conclave.engines.kubernetes_signer.claims import Claims, quoted
from conclave.engines.kubernetes_signer.config import CONFIG, TOKEN_SECONDS_MIN, Config, Duration
from conclave.engines.kubernetes_signer.names import check_name
from conclave.sdk import (
    Context,
    Engine,
    InvalidRequest,
    Page,
    Response,
    Storage,
    keeps_omitted,
    list_keys,
    operation,
    or_not_found,
)
from conclave.sdk.formats import clean_value, format_duration, matches_glob

PATTERNS_MAX: Final = 2048
"""The most patterns in all rules of a mount; a signature may have to try each of them."""
_RULES: Final = "rules"
_NAME_PATTERN: Final = re.compile(r"[a-z0-9.*-]+")

type _Patterns = Annotated[list[Annotated[str, Meta(max_length=253)]], Meta(max_length=PATTERNS_MAX)]


class Rule(Struct, frozen=True, array_like=True):
    """A stored rule. New fields go last, with defaults."""

    namespaces: list[str] = []
    service_accounts: list[str] = field(default_factory=lambda: ["*"])
    audiences: list[str] = []  # empty: any
    max_ttl_seconds: int = 0  # 0: only the mount's limit
    denies: bool = False

    def matches(self, namespace: str, account: str) -> bool:
        """Whether the rule applies to a service account."""
        return _fits(self.namespaces, namespace) and _fits(self.service_accounts, account)

    def describe(self) -> dict[str, Any]:
        """Return the fields for a response."""
        return {
            "namespaces": self.namespaces,
            "service_accounts": self.service_accounts,
            "audiences": self.audiences,
            "max_ttl": self.max_ttl_seconds,
            "deny": self.denies,
        }


class Rules(Struct, frozen=True, array_like=True):
    """The stored rules, sorted by name. New fields go last, with defaults."""

    by_name: dict[str, Rule] = {}


def stored_rules(storage: Storage) -> dict[str, Rule]:
    """Return the rules by name; the caller must not change them."""
    return (storage.recall(_RULES, Rules) or Rules()).by_name


def check_rules(rules: dict[str, Rule], claims: Claims, max_token_ttl_seconds: int) -> None:
    """Check a token against every rule that matches its account, and against the mount's longest lifetime.

    Raises:
        InvalidRequest: the token is denied; the message names the rule and its limit.
    """
    namespace = claims.kubernetes.namespace
    account = claims.kubernetes.serviceaccount.name
    matching = {name: rule for name, rule in rules.items() if rule.matches(namespace, account)}
    if not matching:
        raise InvalidRequest(f"no rule allows tokens for {claims.account}")
    for name, rule in matching.items():
        if rule.denies:
            raise InvalidRequest(f'rule "{name}" denies tokens for {claims.account}')
    limit_seconds = max_token_ttl_seconds
    limiter = "max_token_ttl"  # the source of the lowest limit, for the message
    for name, rule in matching.items():
        _check_audiences(name, rule, claims)
        if 0 < rule.max_ttl_seconds <= limit_seconds:
            limit_seconds = rule.max_ttl_seconds
            limiter = f'rule "{name}"'
    if claims.ttl_seconds > limit_seconds:
        limit = format_duration(limit_seconds)
        requested = format_duration(claims.ttl_seconds)
        # The API server sets the claim `warnafter` in a token whose lifetime it has extended.
        advice = "; the API server has extended it, see --service-account-extend-token-expiration"
        raise InvalidRequest(
            f"{limiter} limits tokens for {claims.account} to {limit}, but {requested} was requested"
            + (advice if claims.kubernetes.warnafter else "")
        )


def _check_audiences(name: str, rule: Rule, claims: Claims) -> None:
    if not rule.audiences:  # The rule allows any audience.
        return
    for audience in claims.audiences:
        if not _fits(rule.audiences, audience):
            raise InvalidRequest(
                f'rule "{name}" limits tokens for {claims.account} to the audiences {quoted(", ".join(rule.audiences))}, '
                f"but {quoted(audience)} was requested"
            )


def _fits(patterns: list[str], text: str) -> bool:
    return any(matches_glob(pattern, text) for pattern in patterns)


@keeps_omitted
class WriteRule(Struct):
    """The fields of a rule. Fields that are left out keep their values."""

    namespaces: Annotated[
        _Patterns | None,
        Meta(description="Required for a new rule. The namespaces that the rule matches; `*` is a wildcard."),
    ] = None
    service_accounts: Annotated[
        _Patterns | None,
        Meta(description="The service accounts that the rule matches, with wildcards; `*` by default."),
    ] = None
    audiences: Annotated[
        _Patterns | None, Meta(description="The audiences that tokens may have; `*` is a wildcard. Empty: any.")
    ] = None
    max_ttl: Annotated[
        Duration | None,
        Meta(description="The longest lifetime of tokens, at least 10m; 0 for the mount's `max_token_ttl`."),
    ] = None
    deny: Annotated[bool | None, Meta(description="Deny all tokens to the matching accounts.")] = None


class RuleOperations(Engine):
    """The part of the signer that keeps the rules."""

    @operation("rules", list=Page)
    def list_rules(self, ctx: Context, body: Page) -> Response:
        """List the rules."""
        return list_keys(sorted(stored_rules(ctx.storage)), body)

    @operation("rules/{name}", read=True)
    def read_rule(self, ctx: Context, name: str) -> Response:
        """Return a rule."""
        rule = or_not_found(stored_rules(ctx.storage).get(name))
        return Response(rule.describe())

    @operation("rules/{name}", update=WriteRule)
    def write_rule(self, ctx: Context, name: str, body: WriteRule) -> Response:
        """Create or change a rule. A token's service account must match a rule, and all matching rules must allow it."""
        check_name(name)
        before = stored_rules(ctx.storage)
        rule = _changed(before.get(name) or Rule(), body)
        rules = before | {name: rule}
        if sum(len(each.namespaces + each.service_accounts + each.audiences) for each in rules.values()) > PATTERNS_MAX:
            raise InvalidRequest(f"the rules of a mount have at most {PATTERNS_MAX} patterns in all")
        config = ctx.storage.recall(CONFIG, Config)
        if rule.denies and body.max_ttl:
            ctx.warn("max_ttl has no effect while the rule denies all tokens")
        elif config is not None and rule.max_ttl_seconds > config.max_token_ttl_seconds:
            ctx.warn(f"max_ttl is above the mount's max_token_ttl ({config.max_token_ttl_seconds}s), which applies")
        ctx.storage.put(_RULES, Rules(dict(sorted(rules.items()))))
        return Response()

    @operation("rules/{name}", delete=True)
    def delete_rule(self, ctx: Context, name: str) -> Response:
        """Delete a rule. Tokens that it has allowed stay valid."""
        rules = stored_rules(ctx.storage)
        if name in rules:
            ctx.storage.put(_RULES, Rules({other: rule for other, rule in rules.items() if other != name}))
        return Response()


def _changed(before: Rule, sent: WriteRule) -> Rule:
    fields = {
        "namespaces": _cleaned(sent.namespaces),
        "service_accounts": _cleaned(sent.service_accounts),
        "audiences": _cleaned(sent.audiences),
        "max_ttl_seconds": sent.max_ttl,
        "denies": sent.deny,
    }
    rule = structs.replace(before, **{name: value for name, value in fields.items() if value is not None})
    _check_names("namespaces", rule.namespaces)
    _check_names("service_accounts", rule.service_accounts)
    if 0 < rule.max_ttl_seconds < TOKEN_SECONDS_MIN:
        raise InvalidRequest("max_ttl must be 0 or at least 10m, because Kubernetes requests no shorter tokens")
    # The author of a rule with `deny` and new audiences may expect it to deny only those. Unchanged audiences are accepted.
    if rule.denies and rule.audiences not in ([], before.audiences):
        raise InvalidRequest("deny applies to all audiences; to limit them, list the allowed ones without deny")
    return rule


def _cleaned(patterns: list[str] | None) -> list[str] | None:
    """Return the patterns without empty and repeated ones; None if the field was not sent."""
    return None if patterns is None else list(dict.fromkeys(filter(None, map(clean_value, patterns))))


def _check_names(kind: str, patterns: list[str]) -> None:
    """Reject patterns that no name in Kubernetes can match, because the rule would silently limit nothing."""
    if not patterns:
        raise InvalidRequest(f'missing {kind}; "*" stands for all')
    for pattern in patterns:
        if not _NAME_PATTERN.fullmatch(pattern):
            raise InvalidRequest(
                f'{kind} has {quoted(pattern)}, but a pattern has only lower-case letters, digits, "-", "." and "*"'
            )
