"""Draws DataFrames with every type of column, and with awkward values."""

import dataclasses
import datetime
import json
import random
import uuid
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import numpy as np
import pandas as pd

NULLS = [None, np.nan, pd.NA]
TEXTS = ["a", " b ", "", "Zürich", "Zu\u0308rich", "1.10", "1.1", "007", "7.0"]
TEXTS += ['x,"y"', "it's", "a\\n", "\U0001f600", "\u200b\x07", "[1]", "TRUE"]
WORDS = ["None", "nan", "<NA>", "NaT", "NA", "null", "-", "a"]
FLOATS = [0.1, -0.0, 0.0, 17.0, 1e-4, 1e-7, 1234567.5, 123456789.0, 3e10, 2e20]
TIMES = ["2013-01-01", "2013-01-01 01:02:03", "2024-02-29 12:00:01.25", None]
DECIMALS = [Decimal(x) for x in ("12.50", "-0.10", "3.00", "1E+2", "0E-8")]
DECIMALS += [Decimal("1.0E-7"), Decimal("1234567890.12345670")]
DAYS = [datetime.date(2013, 1, 1), datetime.date(1969, 12, 31)]
IDS = [1, -5, 2**53 + 3, 2**60 + 1]


@dataclasses.dataclass(frozen=True)
class Column:
    """`values` are a pool of cells, or with `pack` of their items."""

    roles: str  # initials of numeric, categorical and multi_valued
    values: list[Any]
    dtype: Any = object
    pack: Callable[[list[Any]], Any] | None = None
    formats: tuple[str, ...] = ("csv", "parquet")
    # The cell as text, if a model of Parquet may refuse it with a 400.
    remedy: Callable[[Any], str] | None = None


def array_of(dtype: Any) -> Callable[[list[Any]], Any]:
    return lambda items: np.array(items, dtype)


def as_json(items: Any) -> str:
    return json.dumps([str(item) for item in items])


def time_column(dtype: str) -> Column:
    return Column("nc", [pd.Timestamp(x) for x in TIMES], dtype)


PARQUET = ("parquet",)
COLUMNS = {
    "text": Column("c", TEXTS + NULLS),
    "words": Column("cm", WORDS),
    "string": Column("c", TEXTS + NULLS, "string"),
    "category": Column("c", [*TEXTS, None], "category"),
    "bytes": Column("c", [b"a", b"\xc3\xa9", None], formats=PARQUET),
    "number_text": Column("n", ["1.5", " 2e1", "NA", "", "true", None]),
    "bool": Column("nc", [True, False], bool),
    "boolean": Column("nc", [True, False, None], "boolean"),
    "bool_object": Column("nc", [True, False], object),
    "int8": Column("nc", [-128, 0, 127], "int8"),
    "int64": Column("nc", IDS, "int64"),
    "uint64": Column("nc", [0, 2**64 - 1], "uint64"),
    "Int32": Column("nc", [-1, 2**31 - 1, None], "Int32"),
    "Int64": Column("nc", [*IDS, None], "Int64", remedy=str),
    "int_object": Column("ncm", [*IDS, None]),
    "float16": Column("c", [0.1, 1000.5, 2050, 65504, 1e-6, np.nan], "float16"),
    "float32": Column("nc", [*FLOATS, np.nan], "float32"),
    "Float32": Column("nc", [*FLOATS, None], "Float32"),
    "float64": Column("nc", [*FLOATS, 1 / 3, np.nan], "float64"),
    "float_object": Column("nc", [*FLOATS, None]),
    "decimal": Column("nc", [*DECIMALS, None]),
    "date": Column("nc", [*DAYS, None]),
    "naive": time_column("datetime64[ns]"),
    "zoned": time_column("datetime64[ns, Asia/Kolkata]"),
    "time": Column(
        "c", [datetime.time(1, 2), datetime.time(3, 4, 5, 60), None]
    ),
    "duration": Column(
        "c",
        [pd.Timedelta(seconds=1), pd.Timedelta(days=2), None],
        "timedelta64[ns]",
        remedy=lambda cell: str(cell.value),
    ),
    "uuid": Column("c", [uuid.UUID(int=7), uuid.UUID(int=2**127), None]),
    "joined": Column("m", ["a|b", "b", "", "[x]", "[1]", "NA|a", None]),
    "text_list": Column("m", [*TEXTS, *WORDS, "a|b", None], pack=list),
    "text_array": Column("m", [*TEXTS, None], pack=array_of(object)),
    "text_tuple": Column("m", [*TEXTS, "(a, b)", None], pack=tuple),
    "float_tuple": Column("m", [*FLOATS, 1 / 3], pack=tuple),
    "text_set": Column("m", TEXTS, pack=set),
    "int_list": Column("m", [*IDS, None], pack=list),
    "int_array": Column("m", IDS, pack=array_of("int64")),
    "bool_array": Column("m", [True, False], pack=array_of(bool)),
    "float_list": Column("m", [*FLOATS, 1 / 3], pack=list),
    # Training refuses the text of this column and of `date_list`.
    "float_array": Column(
        "m",
        [*FLOATS, 1 / 3],
        pack=array_of("float32"),
        formats=PARQUET,
        remedy=as_json,
    ),
    "decimal_list": Column("m", DECIMALS, pack=list),
    "date_list": Column("m", DAYS, pack=list, formats=PARQUET, remedy=as_json),
}
ROLES = {"n": "numeric", "c": "categorical", "m": "multi_valued"}


def draw_frame(seed: int, file_format: str, rows: int = 200) -> pd.DataFrame:
    """Returns the label `y`, and a column ROLE_TYPE for each role of a type."""
    draw = random.Random(seed)
    frame = {"y": pd.Series(draw.choices([0, 1], k=rows))}
    for kind, column in COLUMNS.items():
        if file_format not in column.formats:
            continue
        for role in column.roles:
            # Leaving a value out varies whether the column has nulls.
            pool = draw.sample(column.values, max(2, len(column.values) - 1))
            pool = draw.choice([pool, column.values, column.values])
            if column.pack is None:
                cells = draw.choices(pool, k=rows)
            else:
                sizes = draw.choices([0, 1, 2, 3, 20], k=rows)
                cells = [column.pack(draw.choices(pool, k=k)) for k in sizes]
            frame[f"{role}_{kind}"] = pd.Series(cells, dtype=column.dtype)
    return pd.DataFrame(frame)


def roles_of(frame: pd.DataFrame) -> dict[str, list[str]]:
    """Returns the keys of a job file that name the feature columns."""
    return {
        key: [name for name in frame if name.startswith(f"{role}_")]
        for role, key in ROLES.items()
    }
