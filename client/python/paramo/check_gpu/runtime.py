"""Reaches the CUDA runtime through the GPU modules, which link it.

common/cuda/runtime_exports.cc defines the functions.
"""

import ctypes
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import ArrayLike

from paramo import _core
from paramo.check_gpu.outcome import Failed, Skipped
from paramo.local import binary


def load_cuda() -> ctypes.CDLL:
    """Loads the module that `paramo-worker` would load."""
    worker = Path(binary("paramo-worker")).resolve()
    cuda = _load("libparamo_cuda.so", worker.parent)
    if hasattr(cuda, "ParamoLoadCublas"):  # the wheel chooses it at run time
        cuda.ParamoLoadCublas.restype = ctypes.c_char_p
        if reason := cuda.ParamoLoadCublas():
            raise Failed(reason.decode())
    return cuda


def load_nccl() -> ctypes.CDLL:
    """Loads the module that `paramo.Nccl` would load."""
    return _load("libparamo_nccl.so", Path(_core.__file__).resolve().parent)


def count_gpus(cuda: ctypes.CDLL) -> int:
    """Returns at least 1, or raises Skipped with the reason."""
    driver, count = ctypes.c_int(), ctypes.c_int()
    cuda.ParamoCudaDriverGetVersion(ctypes.byref(driver))
    if driver.value == 0:
        raise Skipped(
            "no NVIDIA driver is installed (libcuda.so.1 was not found); "
            "a container needs an option such as `docker run --gpus all`"
        )
    error = cuda.ParamoCudaGetDeviceCount(ctypes.byref(count))
    if error or count.value == 0:
        raise Skipped(
            f"no GPU is usable: {_describe(cuda, error)} (the driver supports "
            f"CUDA {driver.value // 1000})"
        )
    return count.value


class GpuArray:
    """A copy of `values` on the thread's current GPU. It is never freed."""

    def __init__(
        self, cuda: ctypes.CDLL, values: ArrayLike, dtype: str = "f4"
    ) -> None:
        self._cuda = cuda
        self._host = np.array(values, dtype)
        self._bytes = ctypes.c_size_t(self._host.nbytes)
        self._data = ctypes.c_void_p()
        self._call("Malloc", ctypes.byref(self._data), self._bytes)
        self._copy(self._data, self._host.ctypes)
        self.__cuda_array_interface__ = {
            **self._host.__array_interface__,
            "data": (self._data.value or 0, False),
        }

    def get(self) -> Any:
        """Returns the values as nested lists."""
        self._copy(self._host.ctypes, self._data)
        return self._host.tolist()

    def _copy(self, to: object, source: object) -> None:
        self._call("Memcpy", to, source, self._bytes)

    def _call(self, name: str, *arguments: object) -> None:
        if error := getattr(self._cuda, f"ParamoCuda{name}")(*arguments):
            raise Failed(f"cuda{name}: {_describe(self._cuda, error)}")


def _load(name: str, folder: Path) -> ctypes.CDLL:
    """Searches in the order of common/cuda/module.cc."""
    for path in name, str(folder / name):
        try:
            return ctypes.CDLL(path)
        except OSError as error:
            if not str(error).startswith(f"{path}: cannot open shared object"):
                raise Failed(
                    f"cannot load {name}: {error}; add the directories of "
                    "NVIDIA's libraries to LD_LIBRARY_PATH"
                ) from error
    raise Skipped(
        f"this installation has no {name}, in LD_LIBRARY_PATH or in {folder}; "
        "build Paramo where CUDA and NCCL are installed (docs/train/gpu.md)"
    )


def _describe(cuda: ctypes.CDLL, error: int) -> str:
    cuda.ParamoCudaGetErrorString.restype = ctypes.c_char_p
    return str(cuda.ParamoCudaGetErrorString(error).decode())
