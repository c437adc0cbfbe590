"""Reads the trials of results.json, and formats their figures."""

import json
import statistics
from pathlib import Path
from typing import Any

PATH = Path(__file__).with_name("results.json")
# The key that tells a benchmark's cases apart, if it is not "system".
CASE_KEYS = {"evicted": "case", "scale": "servers"}


class Figure:
    """One value from each round. `/` divides the values of the same round."""

    def __init__(self, values: list[float]) -> None:
        self.values = values

    def __truediv__(self, other: "Figure") -> "Figure":
        pairs = zip(self.values, other.values, strict=True)
        return Figure([own / base for own, base in pairs])

    def __format__(self, spec: str) -> str:
        """Formats the median. With a final "r", the range follows."""
        number = spec.removesuffix("r")
        median = format(statistics.median(self.values), number)
        if number == spec:
            return median
        low, high = min(self.values), max(self.values)
        return f"{median} ({low:{number}} to {high:{number}})"


class Case:
    """The trials of one system or setting. An attribute is a `Figure`."""

    def __init__(self, trials: list[dict[str, Any]]) -> None:
        self._trials = trials

    def __getattr__(self, name: str) -> Figure:
        return Figure([trial[name] for trial in self._trials])


class Results:
    """The last run of deploy/dev/figures."""

    def __init__(self) -> None:
        stored = json.loads(PATH.read_text())
        self.release: str = stored["release"]
        self.machine: str = stored["machine"]
        self._trials: dict[str, list[dict[str, Any]]] = stored["trials"]

    def case(self, benchmark: str, name: object = None, **more: str) -> Case:
        wanted = {CASE_KEYS.get(benchmark, "system"): name, **more}
        return Case(
            [
                trial
                for trial in self._trials[benchmark]
                if all(trial.get(key) == x for key, x in wanted.items())
            ]
        )
