"""Names and data that the checks share with applications.py."""

import os

PASSWORD = "marker-password"
RECORDS = int(os.environ.get("CONSOLE_RECORDS", "1000000"))
# The number of the oldest order. JavaScript would round it.
FIRST_ORDER = 2**53 + 1
# The group `billing` stops at this offset of the topic `payments`.
POISON_OFFSET = 7


def payload(place):
    """Returns HTML that leaves an element and runs a script if a page interprets it. `place` shows
    where it came from.
    """
    return f"""{place}"'><img src=x data-injected onerror=alert(1)><script>alert(1)</script>"""
