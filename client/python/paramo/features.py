"""The keys under which paramo-worker stores the columns of a data file."""

import datetime
import re
from typing import Any

from paramo import _core

_NUMERIC: Any = object()


def feature_key(column: str, value: Any = _NUMERIC, *, version: int = 2) -> int:
    """Returns the key of a feature in the models `logistic` and `deepfm`.

    It names a row of the tables PREFIX.weight and PREFIX.embedding. Every value
    has a key, whether or not the model has seen it.

    >>> feature_key("movie", 1210) == feature_key("movie", "1210.0")
    True

    Args:
        column: the name of the column, spelled as in the job file.
        value: one value of a categorical or multi-valued column: text, bytes, a
            number, a bool, a date or a datetime. None and NaN are the missing
            value. Leave it out for a numeric column.
        version: 1 for a model trained by Paramo 0.2.0.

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
    return _core.category_key(column.encode(), _cell(value), version)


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
