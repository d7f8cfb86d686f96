"""Parsing of Kubernetes quantities such as ``50Gi``.

Kubernetes documentation, "Quantity": a decimal number with a binary (Ki, Mi, ...), decimal (k, M, ...; m, u, n) or
exponent (e3) suffix. One quantity has several spellings, and the API server stores its canonical one.
"""

import re
from contextlib import suppress
from decimal import Decimal, DecimalException

_SUFFIXES = {"": Decimal(1), "n": Decimal("1e-9"), "u": Decimal("1e-6"), "m": Decimal("1e-3")}
_SUFFIXES |= {suffix: Decimal(1000) ** (power + 1) for power, suffix in enumerate("kMGTPE")}
_SUFFIXES |= {suffix + "i": Decimal(1024) ** (power + 1) for power, suffix in enumerate("KMGTPE")}
_QUANTITY = re.compile(r"([+-]?(?:\d+\.?\d*|\.\d+))([a-zA-Z]{0,2}|[eE][+-]?\d+)")


def quantity(text: str | int | float) -> Decimal:
    """Parse a quantity. Raises ValueError."""
    match = _QUANTITY.fullmatch(str(text))
    if match is not None:
        number, suffix = match.groups()
        if suffix in _SUFFIXES:
            return Decimal(number) * _SUFFIXES[suffix]
        if suffix[:1] in "eE" and suffix[1:]:
            with suppress(DecimalException):  # an invalid exponent
                return Decimal(number).scaleb(int(suffix[1:]))
    raise ValueError(f"{text!r} is not a quantity: expected a number with a suffix such as Gi, M or m")


def same_quantity(a: object, b: object) -> bool:
    """Return whether both values are the same quantity, given that the API server rounds up to thousandths."""
    if not isinstance(a, str | int | float) or not isinstance(b, str | int | float):
        return False
    try:
        return abs(quantity(a) - quantity(b)) < _SUFFIXES["m"]
    except ValueError:
        return False
