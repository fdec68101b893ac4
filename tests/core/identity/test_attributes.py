"""What names, policies and metadata of entities and groups may be."""

from conclave.core.identity.attributes import name_key


def test_names_are_found_in_any_case() -> None:
    assert name_key("Ann Smith") == name_key("ann smith") == "ann%20smith"


def test_of_a_name_that_nothing_can_have_only_the_beginning_is_read() -> None:
    assert name_key("é" * 1_000_000) == name_key("é" * 5_000)
