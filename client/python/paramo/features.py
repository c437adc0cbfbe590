"""The keys under which paramo-worker stores the columns of a data file."""

import datetime
import decimal
import re
from typing import Any

from paramo import _core

_NUMERIC: Any = object()


def feature_key(column: str, value: Any = _NUMERIC, *, version: int = 2,
                typed: bool = False) -> int:
    """Returns the key of a feature in the models `logistic` and `deepfm`.

    It names a row of the table PREFIX.key_rows, or of PREFIX.weight and
    PREFIX.embedding. Every value has a key, whether or not the model has seen
    it.

    >>> feature_key("movie", 1210) == feature_key("movie", "1210.0")
    True

    Args:
        column: the name of the column, spelled as in the job file.
        value: one value of a categorical or multi-valued column: text, bytes, a
            number, a bool, a date or a datetime. None and NaN are the missing
            value. Leave it out for a numeric column.
        version: 1 for a model that began with Paramo 0.2.0, and for that of a
            federation that was created before 0.11.0.
        typed: whether the value comes from Parquet, in a model that began
            after release 0.3.0. The string "NA" is then not missing, and the
            decimal 12.50 is 12.5.

    Returns:
        An integer from 0 to 2**64 - 1.

    Raises:
        TypeError: `value` is a list, an array or another collection.
        ValueError: `version` is not 1 or 2.
    """
    if version not in (1, 2):
        raise ValueError(f"version must be 1 or 2, not {version!r}")
    if value is _NUMERIC:
        return _core.column_key(column.encode(), version)
    if typed and isinstance(value, (float, decimal.Decimal)):
        value = _shortest(value)
    name, cell = column.encode(), _cell(value)
    key = _core.category_key(name, cell, version)
    is_text = typed and isinstance(value, (str, bytes))
    if is_text and key == _core.category_key(name, b"", version):
        word = cell.decode(errors="ignore").strip().encode()
        return (_core.column_key(name, version) + _hash(word)) % 2**64
    return key


def _shortest(number: float | decimal.Decimal) -> float | decimal.Decimal:
    """Drops trailing zeros and the sign of zero."""
    if isinstance(number, float):
        return number + 0.0
    digits, mark, exponent = str(number).partition("E")
    if "." in digits:
        digits = digits.rstrip("0").rstrip(".")
    if len(digits.lstrip("-0.")) > 15:  # more than a float keeps
        return decimal.Decimal(digits + mark + exponent)
    return float(number) + 0.0


def _hash(word: bytes) -> int:
    """Returns Mix64 of the XXH3-64 hash (docs/formats/model.md)."""
    x = (_core.column_key(word, 1) + 0x9E3779B97F4A7C15) % 2**64
    x = (x ^ x >> 30) * 0xBF58476D1CE4E5B9 % 2**64
    x = (x ^ x >> 27) * 0x94D049BB133111EB % 2**64
    return x ^ x >> 31


def _cell(value: Any) -> bytes:
    """Returns `value` as the Parquet reader writes it."""
    if isinstance(value, bytes):
        return value
    if not isinstance(value, str) and hasattr(value, "__len__"):
        raise TypeError(
            f"feature_key takes one value, not a {type(value).__name__}; call "
            "it for each item")
    if isinstance(value, datetime.datetime):
        if value != value:  # pandas.NaT
            return b""
        if value.tzinfo is not None:
            value = value.astimezone(datetime.timezone.utc)
        return re.sub(r"(\.\d*?[1-9])0+\b", r"\1", str(value)).encode()
    return str(value).encode(errors="surrogateescape")
