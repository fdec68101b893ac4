"""Lines of Prometheus' text format 0.0.4. Pure, and without imports of the server, because the agent uses it too.

Source: Prometheus' "Exposition formats".
"""

from collections.abc import Mapping


def header(name: str, kind: str, description: str) -> str:
    """Return the two lines that precede a metric's samples; `kind` is "counter", "gauge" or "summary"."""
    return f"# HELP {name} {description}\n# TYPE {name} {kind}\n"


def sample(name: str, value: float, labels: Mapping[str, str] | None = None) -> str:
    """Return the line of one sample."""
    number = int(value) if float(value).is_integer() else float(value)
    if not labels:
        return f"{name} {number}\n"
    pairs = ",".join(f'{label}="{_escaped(text)}"' for label, text in labels.items())
    return f"{name}{{{pairs}}} {number}\n"


def _escaped(label: str) -> str:
    return label.replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")
