"""Plots the results of a benchmark as SVG, with one line per metric and two panels.

The left panel shows the factor by which Ottla is better than Apache Kafka. The right panel shows
Ottla's result relative to its target, where a value up to 1 meets the target.

A row is a workload, and a figure is one of its metrics (rows.py). The argument `figures` holds the
measured values of all rounds.
"""

import math
from html import escape
from statistics import median_high

from benches.lib import report

ROW_PX = 20
TOP_PX = 56
BOTTOM_PX = 24
NAMES_PX = 540  # width of the titles on the left
PANEL_PX = 340
GAP_PX = 40
TITLE_GAP_PX = 8  # between a title and the left panel
BASELINE_PX = 4  # from the center of a text to its baseline, by which SVG places it
PANEL_TITLE_Y = TOP_PX - 30
MARK_LABEL_Y = TOP_PX - 8
BAR_HEIGHT_PX = 10

# Colors.
BETTER = "#2b6cb0"
MET = "#2f855a"
MISSED = "#c53030"
GRID = "#d8dee6"


class Axis:
    """Logarithmic scale from `least` to `most`, starting `left` px from the left."""

    def __init__(self, left, least, most):
        self.left = left
        self.least = least
        self.most = most

    def x(self, value):
        """Returns the position of a value. Values outside of the scale are drawn at its ends."""
        clamped = min(max(value, self.least), self.most)
        span = math.log(self.most / self.least)
        return self.left + PANEL_PX * math.log(clamped / self.least) / span

    def marks(self):
        """Returns the powers of ten on the axis."""
        first = math.ceil(math.log10(self.least))
        last = math.floor(math.log10(self.most))
        return [10.0**power for power in range(first, last + 1)]


def svg(figures, rows):
    # Omit metrics that would be empty in both panels.
    metrics = [
        (row, figure)
        for row in rows
        for figure in row.figures
        if figure.target or report.advantage(figures, row, figure)
    ]
    bottom = TOP_PX + ROW_PX * len(metrics)

    advantage_axis = Axis(left=NAMES_PX, least=0.1, most=1000)
    target_axis = Axis(left=NAMES_PX + PANEL_PX + GAP_PX, least=0.01, most=100)
    shapes = [
        *frame(advantage_axis, bottom, "times better than Apache Kafka"),
        *frame(target_axis, bottom, "share of what the target allows (left of 1: met)"),
    ]

    for index, (row, figure) in enumerate(metrics):
        y = TOP_PX + ROW_PX * (index + 0.5)
        shapes.append(metric_title(y, row, figure))
        shapes += advantage_bar(advantage_axis, y, report.advantage(figures, row, figure))
        shapes += target_dot(target_axis, y, report.miss_of(figures, row, figure))

    return document(shapes, width=NAMES_PX + 2 * PANEL_PX + 2 * GAP_PX, height=bottom + BOTTOM_PX)


def document(shapes, width, height):
    """Returns an SVG file with the shapes on a white background."""
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}"'
        ' font-family="sans-serif" font-size="11">'
    )
    return "\n".join(
        [head, f'<rect width="{width}" height="{height}" fill="white"/>', *shapes, "</svg>", ""]
    )


def frame(axis, bottom, title):
    """Yields the title and the grid of a panel."""
    yield text(axis.left, PANEL_TITLE_Y, title, anchor="start", weight="bold")
    for mark in axis.marks():
        x = axis.x(mark)
        yield line(x, TOP_PX, x, bottom, "black" if mark == 1 else GRID)
        yield text(x, MARK_LABEL_Y, f"{mark:g}", anchor="middle")


def metric_title(y, row, figure):
    unit = f" [{figure.unit}]" if figure.unit else ""
    title = report.title(row, figure) + unit
    return text(NAMES_PX - TITLE_GAP_PX, y + BASELINE_PX, title, anchor="end")


def advantage_bar(axis, y, ratios):
    """Yields a bar from 1 to the median of the ratios, and a line from their minimum to their
    maximum. There are no ratios if one of the brokers was not measured.
    """
    if not ratios:
        return

    # The bar extends to the left of 1 if Ottla is worse, but a width must not be negative.
    left, right = sorted((axis.x(1), axis.x(median_high(ratios))))
    top = y - BAR_HEIGHT_PX / 2
    yield (
        f'<rect x="{left:.1f}" y="{top:.1f}" width="{right - left:.1f}" height="{BAR_HEIGHT_PX}"'
        f' fill="{BETTER}" fill-opacity="0.6"/>'
    )
    yield line(axis.x(min(ratios)), y, axis.x(max(ratios)), y, "black")


def target_dot(axis, y, miss):
    """Yields a dot at `miss`, the result relative to its target. It is None without a target or a
    measurement.
    """
    if miss is not None:
        yield (
            f'<circle cx="{axis.x(miss):.1f}" cy="{y:.1f}" r="4"'
            f' fill="{MET if miss <= 1 else MISSED}"/>'
        )


def line(x1, y1, x2, y2, color):
    return f'<line x1="{x1:.1f}" y1="{y1:.1f}" x2="{x2:.1f}" y2="{y2:.1f}" stroke="{color}"/>'


def text(x, y, words, anchor, weight="normal"):
    return (
        f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}"'
        f' font-weight="{weight}">{escape(words)}</text>'
    )
