"""Compares Paramo's GPU kernels, its NCCL calls and paramo.torch with the CPU,
times a short job, and prints a report. It uses the first three visible GPUs,
and a cluster that it starts itself. The exit status is 1 if a check fails or
none can run.
"""

import argparse
import contextlib
import os
import sys
import tempfile
import textwrap
from collections import Counter
from collections.abc import Callable, Iterator
from functools import cache, partial
from pathlib import Path

import paramo
from paramo.check_gpu import pytorch
from paramo.check_gpu.collectives import check_collectives
from paramo.check_gpu.jobs import MODELS, write_data
from paramo.check_gpu.machine import describe_machine
from paramo.check_gpu.outcome import Failed, Skipped
from paramo.check_gpu.runtime import count_gpus, load_cuda, load_nccl
from paramo.check_gpu.timing import measure_step
from paramo.check_gpu.training import (
    check_codec,
    check_large_batches,
    check_model,
)

_GPUS_MAX = 3
# A name, and a function that returns what it has measured.
Check = tuple[str, Callable[[], str]]


def main() -> int:
    argparse.ArgumentParser(
        prog="python -m paramo.check_gpu", description=__doc__
    ).parse_args()
    # The settings for the user's own cluster must not reach these processes.
    for name in list(os.environ):
        if name.startswith("PARAMO_") and name != "PARAMO_BIN":
            del os.environ[name]
    count_torch_gpus = cache(pytorch.count_gpus)
    try:
        gpus = _find_gpus_or_explain(count_torch_gpus)
        with tempfile.TemporaryDirectory() as folder:
            write_data(Path(folder))
            with paramo.LocalCluster() as local:
                checks: list[Check] = []
                if isinstance(gpus, int):
                    checks += _list_checks(Path(folder), local.address, gpus)
                else:
                    checks += [("GPU modules", partial(_raise, gpus))]
                checks += _list_torch_checks(local.address, count_torch_gpus)
                counts = Counter(_run(*check) for check in checks)
    except (Failed, Skipped, paramo.ParamoError) as reason:
        print(f"Nothing was checked: {reason}")
        return 1
    print(
        f"\n{counts['passed']} passed, {counts['FAILED']} failed, "
        f"{counts['skipped']} skipped. Please send this report to Paramo's "
        "maintainers."
    )
    return 1 if counts["FAILED"] else 0


def _find_gpus_or_explain(
    count_torch_gpus: Callable[[], int],
) -> int | Failed | Skipped:
    """Returns why the GPU modules are unusable, if PyTorch can still be
    checked, which does not need them. Otherwise it raises that reason."""
    try:
        return _find_gpus()
    except (Failed, Skipped) as reason:
        try:
            count_torch_gpus()
        except Skipped:
            raise reason from None
        return reason


def _raise(reason: Exception) -> str:
    raise reason


def _find_gpus() -> int:
    """Returns how many GPUs to use, and prints the head of the report."""
    with contextlib.suppress(Failed, Skipped):  # its checks give the reason
        load_nccl()
    try:
        cuda = load_cuda()
        gpus = count_gpus(cuda)
    finally:
        for name, value in describe_machine():
            print(f"{name:<9}{value}")
        print(flush=True)
    if _is_emulated():
        print("These GPUs are emulated on the CPU.\n")
    return min(gpus, _GPUS_MAX)


def _is_emulated() -> bool:
    return hasattr(load_cuda(), "EmulatorFailCall")


def _list_checks(folder: Path, address: str, gpus: int) -> Iterator[Check]:
    def on_several_gpus(model: str) -> str:
        if gpus < 2:
            raise Skipped("it needs two GPUs")
        load_nccl()
        device = "cuda:" + ",".join(map(str, range(gpus)))
        return check_model(folder, model, device)

    def collectives() -> str:
        load_nccl()
        return check_collectives(address, gpus)

    for model in MODELS:
        yield f"kernels of {model}", partial(check_model, folder, model, "cuda")
    yield "large batches", partial(check_large_batches, folder)
    for codec in "f16", "bf16":
        yield f"{codec} gradients", partial(check_codec, folder, codec, address)
    for model in "mlp", "deepfm":
        yield f"NCCL sums of {model}", partial(on_several_gpus, model)
    yield f"NCCL on {gpus} GPU{'s' * (gpus > 1)}", collectives
    yield (
        "a step of deepfm",
        lambda: measure_step(folder, address, _is_emulated()),
    )


def _list_torch_checks(
    address: str, count_torch_gpus: Callable[[], int]
) -> Iterator[Check]:
    def check(placement: str) -> str:
        ranks = min(count_torch_gpus(), 2)
        return pytorch.check_placement(placement, address, ranks)

    for placement in pytorch.PLACEMENTS:
        yield f"PyTorch, {placement}", partial(check, placement)


def _run(name: str, check: Callable[[], str]) -> str:
    """Prints the check's line, and returns its verdict."""
    print(f"{name:<22}", end="", flush=True)
    try:
        verdict, details = "passed", check()
    except Skipped as reason:
        verdict, details = "skipped", str(reason)
    except Failed as error:
        verdict, details = "FAILED", str(error)
    details = textwrap.indent(details, "    ").lstrip()
    print(f"{verdict:<9}{details}", flush=True)
    return verdict


if __name__ == "__main__":
    sys.exit(main())
