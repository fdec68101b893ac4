"""The section of docs/reference/performance.md about the barrier, from the results of `bench.barrier`."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from bench.reporting.tables import shown

PLOT: Final = "layers.svg"
INTRODUCTION: Final = (
    "The barrier encrypts and decrypts each record. Bare encryption is one nonce from `os.urandom` and one call of "
    "`AESGCM.encrypt` in `cryptography`; the last column compares with that call alone. Bare decryption is one call of "
    "`AESGCM.decrypt`. The second table follows a read and a write of a 1 KiB secret through the layers. From the handler "
    "on, a secret has a record of metadata, too, and a write deletes its oldest version. Only the real node has sockets, a "
    "log and a disk. All figures are CPU time, and medians of rounds that measure all sides."
)
_BAR_HEIGHT: Final = 0.4


def picture(_figures: Mapping[str, Any]) -> Iterator[str]:
    """Yield the link to the plot."""
    yield f"![CPU time of a read and a write at each layer](plots/{PLOT})\n"


def draw(directory: Path, figures: Mapping[str, Any]) -> None:
    """Write the plot of the layers, in the style that `plots.draw` has set."""
    from matplotlib.figure import Figure  # noqa: PLC0415  # optional

    names, reads, writes = zip(*figures["tables"][-1]["rows"], strict=True)
    figure = Figure(figsize=(8, 4), layout="constrained")
    axes = figure.subplots()
    for label, times, side, color in (("read", reads, -1, "#3b6ea5"), ("write", writes, 1, "#d98a3d")):
        places = [place + side * _BAR_HEIGHT / 2 for place in range(len(names))]
        bars = axes.barh(places, times, _BAR_HEIGHT, label=label, color=color)
        axes.bar_label(bars, [shown(each) for each in times], padding=3)
    axes.set_yticks(range(len(names)), names)
    axes.invert_yaxis()
    axes.set_xlabel("CPU time for a 1 KiB secret, µs")
    axes.legend(frameon=False)
    figure.savefig(directory / PLOT, metadata={"Date": None})
