"""The plots of the benchmark `steady`: latency percentiles, and the cost against partitions."""

import importlib
import shutil
import sys
from functools import cache
from pathlib import Path

from benches.lib.steady.workloads import BASE, BY_PARTITIONS, PERCENTILES, REPLICATED
from compat.lib import build
from compat.lib.paths import TARGET

STYLES = {
    "kafka": {"label": "Apache Kafka", "color": "#c05621", "marker": "s"},
    "ottla": {"label": "Ottla", "color": "#2b6cb0", "marker": "o"},
}
PANEL_INCHES = 3.2


def write(figures, directory, name):
    """Writes the plots of the workloads that `figures` contains."""

    def measured(workloads):
        return [workload for workload in workloads if workload.name in figures.rows]

    if workloads := measured([BASE, BY_PARTITIONS[-1], REPLICATED]):
        save(latency_plot(figures, workloads), directory / f"{name}-latency.svg")
    if workloads := measured(BY_PARTITIONS):
        save(partitions_plot(figures, workloads), directory / f"{name}-partitions.svg")


def latency_plot(figures, workloads):
    plot, panels = new_plot(len(workloads), sharey=True)
    # On the logarithmic axis, p90, p99 and p99.9 are equally spaced.
    positions = [100 / (100 - percentile) for percentile in PERCENTILES]

    for panel, workload in zip(panels, workloads, strict=True):
        for kind, style in STYLES.items():
            latencies_ms = [figures.median(workload.name, kind, f"p{p}_ms") for p in PERCENTILES]
            panel.plot(positions, latencies_ms, **style)

        panel.set(title=workload.name, xlabel="percentile", xscale="log")
        panel.set_xticks([2, 10, 100, 1000], ["50", "90", "99", "99.9"])
        panel.minorticks_off()

    panels[0].set(ylabel="end-to-end latency (ms)", ylim=(0, None))
    panels[0].legend()
    return plot


def partitions_plot(figures, workloads):
    labels = {"cpu_percent": "CPU time (% of a core)", "p99_ms": "p99 (ms)"}
    plot, panels = new_plot(len(labels))
    partitions = [workload.partitions for workload in workloads]

    for panel, (key, label) in zip(panels, labels.items(), strict=True):
        for kind, style in STYLES.items():
            values = [figures.median(workload.name, kind, key) for workload in workloads]
            panel.plot(partitions, values, clip_on=False, **style)

        panel.set(xlabel="partitions", xscale="log", ylabel=label, ylim=(0, None))
        panel.set_xticks(partitions, [f"{count:,}" for count in partitions])
        panel.minorticks_off()

    panels[0].legend()
    return plot


def new_plot(panel_count, **options):
    """Returns a plot and its panels, which are side by side."""
    size = (PANEL_INCHES * panel_count, PANEL_INCHES)
    plot = matplotlib().figure.Figure(figsize=size, layout="constrained")
    (panels,) = plot.subplots(ncols=panel_count, squeeze=False, **options)
    for panel in panels:
        panel.grid(color="#d8dee6")
    return plot, panels


def save(plot, path):
    # Text stays text, and equal figures result in equal files.
    with matplotlib().rc_context({"svg.fonttype": "none", "svg.hashsalt": path.name}):
        plot.savefig(path, metadata={"Date": None})


@cache
def matplotlib():
    """Installs and imports the library."""
    home = TARGET / "matplotlib"
    requirements = Path(__file__).parent / "requirements.txt"

    def install():
        shutil.rmtree(home, ignore_errors=True)
        options = ["--quiet", "--only-binary", ":all:", "--target", home]
        build.run([sys.executable, "-m", "pip", "install", *options, "-r", requirements])

    build.once(home.name, [requirements], install)
    sys.path.append(str(home))
    importlib.import_module("matplotlib.figure")
    return importlib.import_module("matplotlib")
