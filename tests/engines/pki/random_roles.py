"""`make suite NAME=pki-roles`: no certificate contains anything that its role forbids.

`judge.py` examines the certificates for 20,000 random roles and requests. The first 2,000 also go to OpenBao; each difference
is printed, and must have one of the reasons in `differences.md`.
"""

import argparse
import re
import sys
from collections import Counter
from typing import Final

from msgspec import Struct, field

from conclave.sdk.errors import InvalidRequest
from tests.compat.policies import Server, started_server
from tests.engines.pki.cases import Case, case
from tests.engines.pki.judge import Fact, facts, forbidden
from tests.engines.pki.world import Mount, authority
from tests.support.fakes import data_of
from tests.support.harness import free_ports

type Result = set[Fact] | str
"""The content of a certificate, or the message of a rejection."""
UNEXPLAINED: Final = "unexplained"


class Report(Struct):
    issued: int = 0
    kinds: Counter[str] = field(default_factory=Counter)  # of the facts in all certificates
    violations: list[str] = []
    differences: list[tuple[str, str]] = []  # reason and description


def run(count: int, compared: int) -> Report:
    report = Report()
    with authority() as pki, started_server(free_ports(1)[0]) as peer:
        peer.ask("POST", "sys/mounts/pki", {"type": "pki"})
        peer.ask("POST", "pki/root/generate/internal", {"common_name": "root", "key_type": "ec"})
        for seed in range(count):
            asked = case(seed)
            ours = _ours(pki, asked)
            if isinstance(ours, set):
                report.issued += 1
                report.kinds.update(kind for kind, _ in ours)
                report.violations += [f"seed {seed}: {fact!a}" for fact in forbidden(asked.role, ours)]
            if seed < compared and (difference := _difference(ours, theirs := _theirs(peer, asked))):
                report.differences.append((_reason(peer, asked, ours, theirs), f"seed {seed}: {difference}"))
    return report


def _ours(pki: Mount, asked: Case) -> Result:
    pki.respond("roles/random", **asked.role)
    outcome = pki.vault.write(f"pki/{asked.operation}/random", asked.fields)
    return str(outcome) if isinstance(outcome, InvalidRequest) else facts(data_of(outcome)["certificate"])


def _theirs(peer: Server, asked: Case) -> Result:
    assert peer.ask("POST", "pki/roles/random", asked.role)[0] == 200
    status, response = peer.ask("POST", f"pki/{asked.operation}/random", asked.fields)
    return facts(response["data"]["certificate"]) if status == 200 else str(response["errors"][0])


def _difference(ours: Result, theirs: Result) -> str:
    if isinstance(ours, str):
        return "" if isinstance(theirs, str) else f"only Conclave rejects: {ours!a}"
    if isinstance(theirs, str):
        return f"only OpenBao rejects: {theirs!a}"
    return "" if ours == theirs else f"Conclave adds {sorted(ours - theirs)!a}, OpenBao {sorted(theirs - ours)!a}"


def _reason(peer: Server, asked: Case, ours: Result, theirs: Result) -> str:
    if isinstance(theirs, str):
        if re.fullmatch(r"email address \S*@\S*@\S* not allowed by this role", theirs):
            without = asked._replace(fields=asked.fields | {"exclude_cn_from_sans": True})
            return "text as address" if _theirs(peer, without) == ours else UNEXPLAINED
        return _reason_of_their_rejection(peer, asked, theirs)
    if isinstance(ours, set):
        return "punycode" if all(_has_capital_punycode(asked, value) for _, value in ours ^ theirs) else UNEXPLAINED
    for kind, value in sorted(forbidden(asked.role, theirs)):
        if "\0" in value:
            return "control character"
        if kind == "dns_name" and "@" in value:
            return "mailbox as host"
        if re.fullmatch(r"[^.]*\*[^.]*\.local(host|domain)", value):
            return "local wildcard"
        if "\u212a" in value:
            return "Kelvin sign"
    return "Kelvin sign" if "\u212a" in ours else UNEXPLAINED


def _reason_of_their_rejection(peer: Server, asked: Case, message: str) -> str:
    if "IPv4-mapped" in message:
        return "mapped address"
    if message.startswith("URI"):
        fields = asked.fields | {"uri_sans": [uri.replace("SPIFFE:", "spiffe:") for uri in asked.fields["uri_sans"]]}
        return "URI scheme" if isinstance(_theirs(peer, asked._replace(fields=fields)), set) else UNEXPLAINED
    if re.fullmatch(r'idna: invalid label ".* .*"', message):
        return "text as name"
    if re.search(r'\w\.("| not allowed by this role)$', message):
        return "final dot"
    rejected = re.fullmatch(
        r"(?:common name|subject alternate name|email address) (.*) not allowed by this role", message
    )
    if rejected is None:
        return UNEXPLAINED
    role = asked.role | {
        "allowed_domains": [each.lower() for each in asked.role["allowed_domains"]],
        "cn_validations": [],
    }
    in_lower_case = Case(role, "issue", {"common_name": rejected[1].lower(), "exclude_cn_from_sans": True}, [])
    if isinstance(_theirs(peer, in_lower_case), set):
        return "upper case"
    return "punycode" if _has_capital_punycode(asked, rejected[1]) else UNEXPLAINED


def _has_capital_punycode(asked: Case, name: str) -> bool:
    return "xn--" in name and any(not each.isascii() and each != each.lower() for each in asked.names)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.engines.pki.random_roles", description=__doc__)
    parser.add_argument("--count", type=int, default=20_000, help="roles and requests (20000)")
    parser.add_argument("--compared", type=int, default=2000, help="how many of them also go to OpenBao (2000)")
    chosen = parser.parse_args()
    report = run(chosen.count, chosen.compared)
    reasons = Counter(reason for reason, _ in report.differences)
    lines = [
        *(f"{reason}: {text}" for reason, text in sorted(report.differences)),
        *(f"FORBIDDEN: {text}" for text in report.violations),
        f"{chosen.count} requests, {report.issued} certificates, {len(report.violations)} forbidden names or usages",
        f"{min(chosen.count, chosen.compared)} compared with OpenBao, {reasons.total()} differences: {dict(reasons)}",
    ]
    sys.stdout.write("\n".join(lines) + "\n")
    return int(bool(report.violations) or UNEXPLAINED in reasons)


if __name__ == "__main__":
    sys.exit(main())
