"""A registry imports a class when it is first used."""

import pytest

from conclave.sdk.registry import NotLoaded, Registry


def test_names_are_known_without_an_import():
    registry = Registry({"a": "not_installed:Engine"})

    assert ("a" in registry, "b" in registry, list(registry), len(registry)) == (True, False, ["a"], 1)


def test_a_class_is_imported_by_its_reference():
    assert Registry({"a": "conclave.sdk.registry:Registry"})["a"] is Registry


def test_an_unknown_name_is_missing():
    with pytest.raises(KeyError):
        Registry({})["a"]


def test_a_built_in_class_is_imported_again_after_a_lack_of_descriptors(monkeypatch):
    def fail(_reference):
        raise OSError("too many open files")

    classes = Registry({"a": "builtins:dict"})
    with monkeypatch.context() as patch:
        patch.setattr("conclave.sdk.registry._resolved", fail)
        with pytest.raises(NotLoaded):
            classes["a"]

    assert classes["a"] is dict
