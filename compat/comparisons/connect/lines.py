"""Lines that contain their source and number, so that lost, repeated, damaged and misplaced lines
are detected.
"""

from compat.lib.harness import expect, expect_eq


def line(name, n):
    return f"{name} {n:07} the quick brown fox jumps over the lazy dog"


def of_source(name, lines):
    """Returns the numbers of the lines of this source. Fails if a line is damaged."""
    numbers = [int(text.split()[1]) for text in lines if text.startswith(f"{name} ")]
    expect_eq(
        [text for text in lines if text.startswith(f"{name} ")],
        [line(name, n) for n in numbers],
        "lines as they were written",
    )
    return numbers


def expect_resumed(numbers, count, stops_max, where):
    """Fails unless the numbers are 0 to count-1 in order, restarted from an earlier one at most
    `stops_max` times.
    """
    back = [(a, b) for a, b in zip([-1, *numbers], numbers, strict=False) if b != a + 1]
    gaps = [pair for pair in back if pair[1] > pair[0]]
    expect(not gaps, f"{where} has gaps: {gaps[:5]}")
    expect_eq(sorted(set(numbers)), list(range(count)), f"all lines in {where}")
    expect(
        len(back) <= stops_max,
        f"{where} starts again {len(back)} times, {stops_max} are explained: {back[:9]}",
    )
