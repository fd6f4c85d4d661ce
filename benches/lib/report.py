"""Formats the results of a benchmark as a Markdown table, and detects regressions.

A row is a workload, and a figure is one of its metrics and one line of the table (rows.py). The
argument `figures` holds the measured values of all rounds for each kind: Apache Kafka, Ottla, and
the floor, which does the same I/O without a broker.

A figure may have a target for Ottla. Its miss is the factor by which the result is worse than the
target, so a miss up to 1 meets it.
"""

from statistics import median

from benches.lib import rows

NAMES = {"kafka": "Kafka", "ottla": "Ottla", "floor": "floor"}
BRIEF_HEADS = ("work", "unit", "Kafka", "Ottla", "better", "floor", "target", "met")
HEADS = (
    "work",
    "unit",
    "Kafka",
    "Ottla",
    "floor",
    "better than Kafka",
    "Ottla / floor",
    "target",
    "met",
    "also",
)
# Formats of the additional values at the end of a row.
ALSO = {
    "user": "user {:.2f}",
    "system": "system {:.2f}",
    "cpu_s": "{:.2f} s of CPU",
    "us_per_request": "{:.1f} µs of CPU a request",
    "mb_per_s": "{:,.0f} MB/s",
    "cold_mb_per_s": "{:,.0f} MB/s of it",
    "requests_per_s": "{:,.0f}/s",
    "p50_ms": "p50 {:.2f} ms",
    "p99_ms": "p99 {:.2f} ms",
    "rss_mb": "RSS {:,.0f} MB",
    "seconds": "{:.2f} s",
    "own_ms": "{:.0f} ms by its log",
    "left_percent": "{:.0f} % left",
    "records_per_s": "{:,.0f} records/s",
    "clients_percent": "clients {:.0f} %",
    "idle_percent": "{:.0f} % of the machine idle",
    "disk_mb": "{:,.0f} MB from the disk",
    "warm_up_s": "warm-up {:.0f} s",
}


def markdown(figures, table_rows):
    lines = [line_of(HEADS), "|---" * len(HEADS) + "|"]
    for row in table_rows:
        for index, figure in enumerate(row.figures):
            lines.append(line_of(cells(figures, row, figure, is_first=index == 0)))
    return "\n".join([*lines, "", *notes(table_rows)])


def brief(figures, table_rows):
    """The table with medians only, for documentation."""
    lines = [line_of(BRIEF_HEADS), "|---" * len(BRIEF_HEADS) + "|"]
    for row in table_rows:
        lines += [line_of(brief_cells(figures, row, figure)) for figure in row.figures]
    return "\n".join(lines)


def brief_cells(figures, row, figure):
    def median_of(kind):
        value = figures.median(row.name, kind, figure.key)
        return "-" if value is None else format_number(value)

    factors = advantage(figures, row, figure)
    median_factor = format_factor(median(factors)) if factors else "-"
    target, met = verdict(figures, row, figure)
    return (
        title(row, figure),
        figure.unit,
        median_of("kafka"),
        median_of("ottla"),
        median_factor,
        median_of("floor"),
        target,
        met,
    )


def regressions(figures, table_rows):
    """Yields a message for each figure of a smoke run that is unacceptable on any machine.

    A smoke run is short and the machine may be busy, so a figure may miss its target by the factor
    `figure.smoke`. A figure that is reliable even then (STEADY) must also be no worse than Apache
    Kafka's. Less is better for all of those.
    """
    for row in table_rows:
        # The row was not measured, for example because the run was interrupted.
        if row.name not in figures.rows:
            continue

        for figure in row.figures:
            if message := regression_of(figures, row, figure):
                yield f"{title(row, figure)}: {message}"


def regression_of(figures, row, figure):
    """Returns why a smoke run does not accept this figure, or None."""
    kafka = figures.median(row.name, "kafka", figure.key)
    ottla = figures.median(row.name, "ottla", figure.key)

    miss = miss_of(figures, row, figure)
    if miss is not None and miss > figure.smoke:
        return (
            f"Ottla's {format_number(ottla)} {figure.unit} is {miss:.1f} times what the target"
            f" allows ({figure.target.words(figure.unit)}); a smoke accepts {figure.smoke} times"
        )

    is_comparable = figure.smoke == rows.STEADY and kafka and ottla is not None
    if is_comparable and ottla > kafka:
        return (
            f"Apache Kafka does better with {format_number(kafka)} {figure.unit} than Ottla with"
            f" {format_number(ottla)}"
        )
    return None


def miss_of(figures, row, figure):
    """Returns the miss of Ottla's median, or None without a target or a required measurement."""
    medians = {kind: figures.median(row.name, kind, figure.key) for kind in NAMES}
    return figure.target.miss(medians["ottla"], medians) if figure.target else None


def advantage(figures, row, figure):
    """Returns the factor by which Ottla is better than Apache Kafka, for each round."""
    if figure.more_is_better:
        return figures.ratios(row.name, figure.key, over="ottla", under="kafka")
    return figures.ratios(row.name, figure.key, over="kafka", under="ottla")


def cells(figures, row, figure, is_first):
    """Returns the cells of one line. Only the first line of a row has the additional values."""
    values = [spread(figures.values(row.name, kind, figure.key), format_number) for kind in NAMES]
    over_floor = figures.ratios(row.name, figure.key, over="ottla", under="floor")

    return (
        title(row, figure),
        figure.unit,
        *values,
        spread(advantage(figures, row, figure), format_factor),
        spread(over_floor, format_factor),
        *verdict(figures, row, figure),
        additional_values(figures, row) if is_first else "",
    )


def verdict(figures, row, figure):
    """The target, and whether it is met."""
    miss = miss_of(figures, row, figure)
    target = figure.target.words(figure.unit) if figure.target else "-"

    if miss is None:
        return target, "-"
    if miss <= 1:
        return target, "yes"
    # No factor exists for a target of zero.
    if figure.target.bound == 0:
        return target, "no"
    return target, f"no, {miss:.2f} x"


def title(row, figure):
    return f"{row.name}: {figure.name}" if figure.name else row.name


def spread(values, format_value):
    """Formats the median, and adds the minimum and the maximum if there are several values."""
    if not values:
        return "-"

    middle = format_value(median(values))
    if len(values) == 1:
        return middle
    return f"{middle} ({format_value(min(values))}..{format_value(max(values))})"


def format_factor(factor):
    return f"{format_number(factor)} x"


def format_number(value):
    """Formats a number with about three significant digits."""
    if value == 0 or abs(value) >= 100:
        return f"{value:,.0f}"
    if abs(value) >= 10:
        return f"{value:.1f}"
    if abs(value) >= 0.1:
        return f"{value:.2f}"
    return f"{value:.3f}"


def additional_values(figures, row):
    """Returns the cell with the additional values of a row."""
    parts = []
    for kind, name in NAMES.items():
        values = [(key, figures.median(row.name, kind, key)) for key in row.also]
        words = [ALSO[key].format(value) for key, value in values if value is not None]
        if words:
            parts.append(f"{name}: {', '.join(words)}")
    return "; ".join(parts)


def notes(table_rows):
    """Notes below the table."""
    yield "Medians, with minimum and maximum in brackets. Ratios compare runs of the same round."
    yield from note("Clients", table_rows, lambda row: row.clients, default=rows.DRIVER)
    yield from note("Guarantees", table_rows, lambda row: row.guarantees, default=rows.PAGE_CACHE)

    rows_with_floor = [row for row in table_rows if row.floor]
    yield from note("The floor", rows_with_floor, lambda row: row.floor)


def note(heading, table_rows, value_of, default=None):
    """Yields one note that groups the rows by `value_of`, or none without rows.

    Each value is followed by the names of its rows. The value `default` comes first and has no
    names, because it applies to all other rows.
    """
    names_by_value = {}
    for row in table_rows:
        names_by_value.setdefault(value_of(row), []).append(row.name)

    sentences = []
    if default in names_by_value:
        sentences.append(default)
    for value, names in names_by_value.items():
        if value != default:
            sentences.append(f"{value} ({'; '.join(names)})")

    if sentences:
        yield f"{heading}: {'. '.join(sentences)}."


def line_of(texts):
    return f"| {' | '.join(texts)} |"
