"""Reads Kubernetes' quantities of CPU, memory and storage."""

import re
from decimal import Decimal
from typing import Final

_QUANTITY: Final = re.compile(r"(.*?)([KMGTPE]i|[numkMGTPE])?")
_FACTORS: Final = {f"{prefix}i": Decimal(1024) ** power for power, prefix in enumerate("KMGTPE", 1)} | {
    prefix.strip(): Decimal(1000) ** power for power, prefix in enumerate("num kMGTPE", -3)
}


def parse_quantity(text: str | int) -> Decimal:
    """Convert a quantity that the Kubernetes API has accepted, such as `100m` or `1Gi`, to a number."""
    found = _QUANTITY.fullmatch(str(text))
    assert found is not None
    return Decimal(found[1]) * _FACTORS[found[2] or ""]
