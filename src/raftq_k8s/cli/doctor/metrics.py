"""Reads values from the `/metrics` of an agent or a proxy."""

import sys
from collections.abc import Iterator

lazy from prometheus_client.parser import text_string_to_metric_families


def read_values(metrics: str, name: str, **labels: str) -> Iterator[float]:
    """Yield the finite values of the series `name` that have these labels.

    Lines that cannot be parsed are skipped, because the response may be an error page, or may be cut off.
    """
    for line in metrics.splitlines():
        if not line.startswith(name):
            continue
        try:
            [family] = text_string_to_metric_families(line)
        except ValueError, IndexError:
            continue
        for sample in family.samples:
            is_finite = abs(sample.value) <= sys.float_info.max  # `math.isfinite` raises an error for a huge integer
            if sample.name == name and labels.items() <= sample.labels.items() and is_finite:
                yield sample.value
