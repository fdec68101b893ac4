"""Telling optimised builds of Python from others. The options are excerpts from those of real builds."""

import sys

import pytest

from conclave.server.interpreter import is_optimised, warn_if_unoptimised

PYENV = "'--prefix=/opt/pyenv/versions/3.11.7' '--enable-shared'"
DEBIAN = "'--enable-shared' '--prefix=/usr' '--libdir=/usr/lib/x86_64-linux-gnu' '--with-computed-gotos'"


@pytest.mark.parametrize(
    "options",
    [
        pytest.param(DEBIAN, id="Debian and Ubuntu"),
        pytest.param("'--with-lto=full''--enable-optimizations''--disable-shared'", id="conda-forge"),
        pytest.param("'--enable-optimizations' '--enable-option-checking=fatal' '--enable-shared'", id="container"),
        pytest.param(f"{PYENV} '--enable-optimizations=yes'", id="pyenv on request"),
        pytest.param(None, id="unknown"),
    ],
)
def test_an_optimised_build_causes_no_warning(options: str | None, caplog: pytest.LogCaptureFixture) -> None:
    warn_if_unoptimised({"CONFIG_ARGS": options, "Py_DEBUG": 0})

    assert caplog.records == []


@pytest.mark.parametrize("options", [PYENV, "", "'--prefix=/usr/local'", "'--enable-optimizations=no'"])
def test_a_plain_build_is_named_in_a_warning(options: str, caplog: pytest.LogCaptureFixture) -> None:
    warn_if_unoptimised({"CONFIG_ARGS": options, "Py_DEBUG": 0})

    (record,) = caplog.records
    assert (record.levelname, vars(record)["python"]) == ("WARNING", sys.base_prefix)
    assert "without optimisation" in record.message


def test_the_debug_build_of_a_distribution_is_not_optimised() -> None:
    assert not is_optimised({"CONFIG_ARGS": DEBIAN, "Py_DEBUG": 1})
