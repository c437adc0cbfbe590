"""Runs Paramo's GPU checks, and prints a summary last. The parts are:

  check      python -m paramo.check_gpu
  tests      the tests that need a GPU, except for those of `real`
  real       two models train on real data, through a killed server
  sanitize   the tests of the kernels under compute-sanitizer
  bench      tests/bench/python/gpu_step_bench.py

The pieces of the first four parts run side by side. The benchmark then runs
alone. The status is 1 if a piece fails or reaches the limit, or if none passes.
SIGINT and SIGTERM end all pieces, and keep the logs and the summary.
"""

import argparse
import os
import shlex
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from gpu_pieces import Piece, Runner

# The slowest parts start first.
PARTS = "sanitize", "real", "check", "tests", "bench"
DEVICES = Path("tests/python/devices")
PYTEST = sys.executable, "-m", "pytest", "-v", "-rfEs", "-p", "no:cacheprovider"
ON_GPU = {"PARAMO_TEST_DEVICE": "cuda"}
SANITIZER_SHARDS = 2
# The code checks the status of each CUDA call, and some tests provoke errors.
SANITIZER_TOOLS = {
    "memcheck": ["--report-api-errors", "no"],
    "initcheck": [],
    # The kernels of cuBLAS and PyTorch would take most of the time.
    "racecheck": ["--kernel-name", "kns=paramo"],
}
BENCH_MODELS = "small", "dlrm", "bags", "seq", "lm"


def main() -> int:
    options = parse_arguments()
    pieces = list(list_pieces(options))
    options.logs.mkdir(parents=True, exist_ok=True)
    for part in options.parts:
        (options.logs / f"{part}.log").unlink(missing_ok=True)
    runner = Runner(options.logs, options.limit)
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda *_: runner.stop())
    together = [piece for piece in pieces if piece.part != "bench"]
    with ThreadPoolExecutor(options.jobs) as pool:
        outcomes = list(pool.map(runner.run, together))
    outcomes += [runner.run(x) for x in pieces if x.part == "bench"]

    summary = "\n".join(outcome.summary() for outcome in outcomes)
    (options.logs / "summary.txt").write_text(f"{summary}\n")
    print(f"\nSummary; the logs are in {options.logs}\n{summary}")
    verdicts = {outcome.verdict for outcome in outcomes}
    return 0 if verdicts - {"skipped"} == {"passed"} else 1


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="run",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("parts", nargs="*", metavar="PART", help="default: all")
    add("--logs", type=Path, default="build/gpu_logs", metavar="FOLDER")
    add("--limit", type=float, default=150, help="seconds for a piece (150)")
    add("--jobs", type=int, default=os.cpu_count(), help="pieces at a time")
    add("--only", default="", help="the pieces whose names contain this text")
    add(
        "--bench",
        action="append",
        metavar="ARGUMENTS",
        help="of one run of the benchmark; default: a run for each model",
    )
    options = parser.parse_intermixed_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"unknown part {min(unknown)}; use {', '.join(PARTS)}")
    options.parts = options.parts or PARTS
    return options


def list_pieces(options: argparse.Namespace) -> Iterator[Piece]:
    check = [sys.executable, "-m", "paramo.check_gpu"]
    for piece in (
        *sanitize_pieces(),
        *real_pieces(),
        Piece("check", "check_gpu", check),
        *test_pieces(),
        *bench_pieces(options.bench or list(BENCH_MODELS)),
    ):
        if piece.part in options.parts and options.only in piece.name:
            yield piece


def sanitize_pieces() -> Iterator[Piece]:
    batch_test = [*PYTEST, str(DEVICES / "devices_batch_test.py")]
    # PyTorch's cache of blocks would hide the ends of tensors.
    uncached = ON_GPU | {"PYTORCH_NO_CUDA_MEMORY_CACHING": "1"}
    for tool, flags in SANITIZER_TOOLS.items():
        sanitizer = [
            *("compute-sanitizer", "--tool", tool, *flags),
            *("--error-exitcode", "1", "--print-limit", "20"),
            *("--target-processes", "application-only"),
        ]
        command = [*sanitizer, *batch_test]
        yield Piece("sanitize", f"{tool}.devices_batch", command, uncached)
        for shard in range(SANITIZER_SHARDS):
            yield Piece(
                "sanitize",
                f"{tool}.OneDevice.{shard}",
                [*sanitizer, "device_test", "--gtest_filter=One/*"],
                {
                    "GTEST_TOTAL_SHARDS": str(SANITIZER_SHARDS),
                    "GTEST_SHARD_INDEX": str(shard),
                },
            )


def real_pieces() -> Iterator[Piece]:
    command = [*PYTEST, "-s", str(DEVICES / "real_data_test.py")]
    for model in "tutorial", "flights":
        yield Piece("real", model, [*command, "-k", model])


def test_pieces() -> Iterator[Piece]:
    """The CTest label `gpu`, and the other tests that skip without a GPU."""
    for file in sorted(DEVICES.glob("devices_*_test.py")):
        yield pytest_piece(file, variables=ON_GPU)
    for file in sorted(Path("tests/device").glob("*_test.py")):
        yield pytest_piece(file, "-k", "not hostonly and not emulated")
    for file in sorted(Path("tests/python").glob("*/*gpu_test.py")):
        yield pytest_piece(file)
    for name, suites in ("OneDevice", "One/*"), ("TwoDevices", "Two/*"):
        yield Piece("tests", name, ["device_test", f"--gtest_filter={suites}"])


def pytest_piece(
    file: Path, *flags: str, variables: dict[str, str] | None = None
) -> Piece:
    name = file.name.removesuffix("_test.py")
    return Piece("tests", name, [*PYTEST, str(file), *flags], variables or {})


def bench_pieces(runs: list[str]) -> Iterator[Piece]:
    command = [sys.executable, "tests/bench/python/gpu_step_bench.py"]
    for arguments in runs:
        yield Piece("bench", arguments, [*command, *shlex.split(arguments)])


if __name__ == "__main__":
    sys.exit(main())
