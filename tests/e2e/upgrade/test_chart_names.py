"""An installed release keeps its values, and those call the chart's templates by name."""

import re
import tarfile

from tests.support.source import ROOT


def test_the_chart_defines_every_template_that_the_released_values_call():
    with tarfile.open(ROOT / "tests" / "e2e" / "kubernetes" / "conclave-0.1.0.tgz") as chart:
        called = set(re.findall(r'include "([^"]+)"', chart.extractfile("conclave/values.yaml").read().decode()))
    templates = "".join(
        file.read_text() for file in (ROOT / "deploy" / "helm" / "conclave" / "templates").glob("*.tpl")
    )

    assert called
    assert called - set(re.findall(r'define "([^"]+)"', templates)) == set()
