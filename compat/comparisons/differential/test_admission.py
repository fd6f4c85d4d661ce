"""One configuration of the generated comparison of admission. `just admission` runs many."""

from contextlib import closing

import pytest

from compat.comparisons.differential.admission import Comparison
from compat.comparisons.differential.credentials import Credentials


@pytest.mark.ci
@pytest.mark.ottla
def test_admission(ctx):
    """Ottla admits the same clients as Apache Kafka, with the same permissions, and logs the same
    denials.
    """
    with closing(Credentials(ctx.work_dir)) as credentials:
        comparison = Comparison(credentials, ctx.work_dir)
        # This seed has revocation lists, signed tokens, a reference in the JAAS file, and dynamic
        # mapping rules.
        comparison.test(seed=458, listeners=4)

    assert not comparison.differences, "\n".join(comparison.differences[:40])
    assert all(
        comparison.counts[name]
        for name in ("admitted", "refused", "dynamic values", "kinds of denials")
    ), comparison.counts
