"""The RBAC objects on the pages of the manual, and RBAC's decision about a request."""

import re
from pathlib import Path
from typing import Any

import yaml

DOCS = Path(__file__).resolve().parents[2] / "docs"
REVIEW_TOKENS = {"apiGroups": ["authentication.k8s.io"], "resources": ["tokenreviews"], "verbs": ["create"]}
"""The rule of `system:auth-delegator`."""
_PATH = re.compile(r"/(?:api|apis/([\w.]+))/v1(?:/namespaces/[^/]+(?=/))?/([a-z]+)(?:/([^/]+))?(/token)?")


def documented(page: str) -> list[dict[str, Any]]:
    """Return the manifests on a page."""
    blocks = re.findall(r"^```yaml\n(.*?)^```", (DOCS / page).read_text("utf-8"), re.DOTALL | re.MULTILINE)
    return [each for block in blocks for each in yaml.safe_load_all(block)]


def documented_rules(page: str) -> list[dict[str, Any]]:
    return [rule for each in documented(page) for rule in each.get("rules", [])]


def allows(rules: list[dict[str, Any]], verb: str, group: str, resource: str, name: str = "") -> bool:
    return any(
        verb in rule["verbs"]
        and group in rule["apiGroups"]
        and resource in rule["resources"]
        and name in rule.get("resourceNames", [name])
        for rule in rules
    )


def allows_request(rules: list[dict[str, Any]], method: str, path: str) -> bool:
    found = _PATH.fullmatch(path)
    assert found is not None, path
    group, resource, name, subresource = found.groups("")
    verb = {"GET": "get" if name else "list", "POST": "create", "PATCH": "patch", "DELETE": "delete"}[method]
    return allows(rules, verb, group, resource + subresource, name)
