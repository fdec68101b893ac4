"""A registry imports a class when it is first used."""

import pytest

from conclave.sdk.registry import Registry


def test_names_are_known_without_an_import():
    registry = Registry({"a": "not_installed:Engine"})

    assert ("a" in registry, "b" in registry, list(registry), len(registry)) == (True, False, ["a"], 1)


def test_a_class_is_imported_by_its_reference():
    assert Registry({"a": "conclave.sdk.registry:Registry"})["a"] is Registry


def test_an_unknown_name_is_missing():
    with pytest.raises(KeyError):
        Registry({})["a"]
