"""Few modules handle the node's keys. An import contract cannot see a module that takes them from another object."""

import ast
import re
from configparser import ConfigParser

import pytest

from conclave.core import local_node
from tests.support.source import ROOT, source_files

HOMES = {"Keys": "conclave.core.seal.keys", "CoreNode": "conclave.core.core_node", "Vault": "conclave.core.node.vault"}
FEATURES = tuple(f"conclave.system.{each}." for each in ("background", "events", "reports", "webhooks"))


def allowed(contract):
    config = ConfigParser()
    config.read(ROOT / ".importlinter")
    return set(config[f"importlinter:contract:{contract}"]["allowed_importers"].split())


def modules(word, is_use):
    """Return the modules with such a node in their syntax trees. Only those that match `word` are parsed."""
    return {
        ".".join(path.relative_to(ROOT).with_suffix("").parts)
        for path in source_files()
        if re.search(word, source := path.read_text()) and any(map(is_use, ast.walk(ast.parse(source))))
    }


def imports(node, *names):
    return isinstance(node, ast.ImportFrom) and node.module in [HOMES[name] for name in names]


def handles_keys(node):
    if isinstance(node, ast.Attribute) and node.attr == "keys":
        return ast.unparse(node.value).endswith(("vault", "node", "core"))
    return getattr(node, "attr", "") == "serving_keys" or imports(node, "Keys", "CoreNode")


@pytest.mark.parametrize(("contract", "limit"), [("keys", 45), ("vault", 50)])
def test_a_contract_lists_few_modules(contract, limit):
    assert len(allowed(contract)) <= limit


def test_exactly_the_listed_modules_handle_the_keys():
    assert modules(r"(vault|node|core|seal)\.keys|serving_keys|core_node", handles_keys) == allowed("keys")


def test_exactly_the_listed_modules_import_the_whole_node():
    assert modules(r"node\.vault", lambda node: imports(node, "Vault")) == allowed("vault")


@pytest.mark.parametrize("source", ["self.lifecycle.vault.keys.root_key", "self._node.keys", "other.serving_keys()"])
def test_keys_that_come_without_an_import_are_noticed(source):
    assert any(map(handles_keys, ast.walk(ast.parse(source))))


def test_no_feature_is_listed():
    assert [each for each in allowed("keys") | allowed("vault") if each.startswith(FEATURES)] == []


def test_the_interface_of_features_names_neither_the_keys_nor_their_holders():
    assert not HOMES.keys() & vars(local_node).keys()
