"""Times many features as users call them, each beside an obvious baseline.

    deploy/python tests/bench/python/breadth_bench.py [GROUP ...]

Each group runs at two sizes, on one server with the default 64 shards. A cell
has the CPU time of one call in all processes, and its ratio to the baseline's
in the same round. A baseline does less than Paramo, so a high ratio shows where
to profile, and is not a fault.
"""

import argparse
import collections
import contextlib
import os
import statistics
import tempfile
from collections.abc import Callable, Iterator

# The baselines get one thread, because idle threads spin.
os.environ.update(OMP_NUM_THREADS="1", OPENBLAS_NUM_THREADS="1")

import breadth_programs  # noqa: E402
import breadth_tables  # noqa: E402
import breadth_torch  # noqa: E402
from breadth_costs import Comparison  # noqa: E402
from trial_summary import summarize  # noqa: E402

Group = Callable[[int], Iterator[Comparison]]

GROUPS: dict[str, Group] = {
    "calls": breadth_tables.time_calls,
    "files": breadth_tables.time_files,
    "large-table": breadth_torch.time_large_table,
    "many-tables": breadth_torch.time_many_tables,
    "versions": breadth_torch.time_versions,
    "predictions": breadth_programs.time_predictions,
    "commands": breadth_programs.time_commands,
}


def run_group(group: Group, scales: list[int], rounds: int) -> list[str]:
    """Returns a row of the Markdown table for each feature."""
    found: dict[tuple[str, str], dict[int, list[Comparison]]] = (
        collections.defaultdict(lambda: collections.defaultdict(list))
    )
    for scale in scales * rounds:
        with tempfile.TemporaryDirectory() as folder, working_in(folder):
            for each in group(scale):
                found[each.feature, each.baseline][scale].append(each)
    return [
        as_row([*names, *(describe(by_scale[x]) for x in scales)])
        for names, by_scale in found.items()
    ]


@contextlib.contextmanager
def working_in(folder: str) -> Iterator[None]:
    before = os.getcwd()
    os.chdir(folder)
    try:
        yield
    finally:
        os.chdir(before)


def describe(rounds: list[Comparison]) -> str:
    milliseconds = 1e3 * statistics.median(x.seconds for x in rounds)
    ratios = summarize([x.seconds / x.baseline_seconds for x in rounds], 1)
    return f"{float(f'{milliseconds:.2g}'):,g} ms; {ratios}"


def as_row(cells: list[str]) -> str:
    return f"| {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("groups", nargs="*", help=", ".join(GROUPS))
    parser.add_argument("--scales", type=int, nargs="+", default=[1, 10])
    parser.add_argument("--rounds", type=int, default=3)
    flags = parser.parse_args()
    if unknown := set(flags.groups) - GROUPS.keys():
        parser.error(f"there is no group {min(unknown)}")
    head = ["Feature", "Baseline", *(f"Scale {x}" for x in flags.scales)]
    print(as_row(head), "|" + "---|" * len(head), sep="\n")
    for name in flags.groups or GROUPS:
        rows = run_group(GROUPS[name], flags.scales, flags.rounds)
        print(*rows, sep="\n", flush=True)


if __name__ == "__main__":
    main()
