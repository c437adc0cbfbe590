"""Describes the software and the GPUs, for the reader of a report."""

import contextlib
import ctypes
import importlib.metadata
import os
import platform
import re
from pathlib import Path

import paramo
from paramo.check_gpu.outcome import Failed, run_program

_LIBRARY = re.compile(
    r"(?m)/.*/lib(?:paramo_cuda|paramo_nccl|cuda|cudart|cublas|nccl)\.so[.\d]*$"
)
_VARIABLES = ("CUDA_", "NCCL_", "LD_LIBRARY_PATH")


def describe_machine() -> list[tuple[str, str]]:
    """Returns names and values. Call it after loading the GPU modules."""
    facts = [
        ("Paramo", paramo.__version__),
        ("System", platform.platform()),
        ("Python", platform.python_version()),
    ]
    with contextlib.suppress(importlib.metadata.PackageNotFoundError):
        facts.append(("PyTorch", importlib.metadata.version("torch")))
    facts += [("GPU", gpu) for gpu in _list_gpus()]
    mapped = _LIBRARY.findall(Path("/proc/self/maps").read_text())
    facts += [("Library", _add_version(path)) for path in sorted(set(mapped))]
    facts += [
        ("Variable", f"{name}={value}")
        for name, value in sorted(os.environ.items())
        if name.startswith(_VARIABLES)
    ]
    return facts


def _add_version(path: str) -> str:
    name = Path(path).name
    if name.startswith("libparamo_"):
        return f"{path} (CUDA {ctypes.CDLL(path).ParamoCudaRuntimeVersion()})"
    if name.startswith("libnccl."):
        version = ctypes.c_int()
        ctypes.CDLL(path).ncclGetVersion(ctypes.byref(version))
        return f"{path} (version {version.value})"
    return path


def _list_gpus() -> list[str]:
    query = "--query-gpu=index,name,memory.total,driver_version"
    try:
        listing = run_program(["nvidia-smi", query, "--format=csv,noheader"])
    except OSError:
        return ["unknown, because nvidia-smi is not installed"]
    except Failed as error:
        return [f"unknown; nvidia-smi: {error}"]
    return listing.splitlines()
