"""The device of the tests named devices_*_test.py.

`DEVICE` is the test device in the folder `backend`, or a GPU if
$PARAMO_TEST_DEVICE is "cuda". PyTorch supports one kind of accelerator in a
process, and must know it before the first backward pass, so importing this
module registers the device.
"""

import contextlib
import ctypes
import dataclasses
import fcntl
import functools
import hashlib
import os
import subprocess
import time
import types
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

torch = pytest.importorskip("torch")


@dataclasses.dataclass
class Counts:
    """A blocking copy is also a wait, as are `item()` and `equal()`.

    `operators` are those that compute or copy on the device, without views and
    allocations. `nanoseconds` is the processor time of the device's own work.
    Comparisons of two `Counts` leave out both.
    """

    uploads: int = 0
    downloads: int = 0
    waits: int = 0
    operators: int = dataclasses.field(default=0, compare=False)
    nanoseconds: int = dataclasses.field(default=0, compare=False)


def totals():
    """Returns the `Counts` of all threads since the start of the process."""
    _library.ReadCounts(values := (ctypes.c_int64 * 5)())
    return Counts(*values)


@contextlib.contextmanager
def counting():
    """Yields the `Counts` of all threads, which are set when the block ends."""
    counts, before = Counts(), totals()
    yield counts
    for name, total in vars(totals()).items():
        setattr(counts, name, total - getattr(before, name))


def touch(
    reads: Iterable[torch.Tensor], writes: Iterable[torch.Tensor]
) -> None:
    """Notes that a kernel outside PyTorch uses tensors on the current stream.

    Raises RuntimeError for a race. Ignores tensors of the host or of a GPU.
    """
    if _library is None:
        return
    with torch._C.DisableTorchFunction():
        read, written = [x._cdata for x in reads], [x._cdata for x in writes]
    tensors = (ctypes.c_void_p * (len(read) + len(written)))(*read, *written)
    if race := _library.Touch(tensors, len(read), len(written)):
        raise RuntimeError(race.decode())


def take_races() -> list[str]:
    """Returns the races of all threads since the last call."""
    return _library.TakeRaces().decode().splitlines() if _library else []


def check_races() -> None:
    """Fails if there was a race. conftest.py calls this after every test."""
    if _library:  # or memory that is freed later could fail another test
        torch.accelerator.synchronize()
    if races := take_races():
        raise AssertionError("\n".join(dict.fromkeys(races)))


@contextlib.contextmanager
def capturing() -> Iterator[None]:
    """Runs the block as `torch.cuda.graph` does, on a stream that captures.

    The test device still runs the kernels, but refuses to wait for that stream.
    """
    if _library is None:
        with torch.cuda.graph(torch.cuda.CUDAGraph()):
            yield
        return
    torch.accelerator.synchronize()
    with _on_stream(_Stream(DEVICE)):
        _library.SetCapturing(True)
        try:
            yield
        finally:
            _library.SetCapturing(False)
            torch.accelerator.synchronize()  # a real capture runs nothing


def _compile():
    here, root = Path(__file__).resolve().parent, torch.__path__[0]
    source = here / "backend" / "counting_device.cc"
    abi = int(torch.compiled_with_cxx11_abi())
    flags = [
        *("-std=c++23", "-shared", "-fPIC", f"-D_GLIBCXX_USE_CXX11_ABI={abi}"),
        *(f"-isystem{root}/include", f"-L{root}/lib", "-lc10", "-ltorch_cpu"),
    ]
    texts = [x.read_text() for x in [source, *sorted(here.glob("backend/*.h"))]]
    key = repr((texts, flags, torch.__version__)).encode()
    cache = Path(os.getenv("XDG_CACHE_HOME") or Path.home() / ".cache")
    directory = cache / "paramo" / "counting_device"
    directory.mkdir(parents=True, exist_ok=True)
    library = directory / f"{hashlib.sha256(key).hexdigest()[:16]}.so"
    with library.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not library.exists():
            partial = library.with_suffix(".partial")
            command = ["c++", f"-I{here.parents[2]}", source, "-o", partial]
            subprocess.run([*command, *flags], check=True)
            partial.rename(library)
    return library


def _load() -> ctypes.CDLL:
    library = ctypes.CDLL(_compile())
    library.Touch.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_size_t
    library.Touch.restype = library.TakeRaces.restype = ctypes.c_char_p
    library.IsCapturing.restype = ctypes.c_bool
    return library


class _Event(torch.Event):
    """The device runs each kernel at once, so its time is the host's."""

    def record(self, stream: torch.Stream | None = None) -> None:
        super().record(stream)
        self.time = time.perf_counter()

    def elapsed_time(self, end: "_Event") -> float:
        if not (self.query() and end.query()):
            raise RuntimeError("both events must be complete")
        return 1000 * (end.time - self.time)


class _Stream(torch.Stream):
    """The method of the base class refuses a subclass of `torch.Event`."""

    def record_event(self, event: torch.Event | None = None) -> torch.Event:
        event = _Event() if event is None else event
        event.record(self)
        return event


@contextlib.contextmanager
def _on_stream(stream: torch.Stream | None) -> Iterator[None]:
    previous = _current_stream()
    torch.accelerator.set_stream(previous if stream is None else stream)
    try:
        yield
    finally:
        torch.accelerator.set_stream(previous)


def _current_stream(_device: object = None) -> _Stream:
    return _stream_of(torch.accelerator.current_stream(0).stream_id)


@functools.cache
def _stream_of(stream_id: int) -> _Stream:
    kind = torch.accelerator.current_stream(0).device_type
    return _Stream(stream_id=stream_id, device_index=0, device_type=kind)


def _add_autocast():
    """Casts the operands of matrix products, as CUDA's autocast does."""

    def in_low_precision(operator):
        def run(*args, **kwargs):
            dtype = torch.get_autocast_dtype("counting")
            with torch.autocast("counting", enabled=False):
                args = [x.to(dtype) if is_cast(x) else x for x in args]
                return operator(*args, **kwargs)

        return run

    def is_cast(value):
        is_float = torch.is_tensor(value) and value.is_floating_point()
        return is_float and value.device.type == "counting"

    key = "AutocastPrivateUse1"
    others, aten = (torch.library.Library(x, "IMPL") for x in ("_", "aten"))
    others.fallback(torch.library.fallthrough_kernel, key)
    for name in "linear", "matmul", "mm", "bmm", "addmm":
        aten.impl(name, in_low_precision(getattr(torch.ops.aten, name)), key)
    return others, aten


def _register():
    """Adds `torch.counting`, with the part of `torch.cuda` that tests reach."""
    torch.utils.rename_privateuse1_backend("counting")
    library = _load()
    module = types.ModuleType("torch.counting")
    vars(module).update(
        is_available=lambda: True,
        is_initialized=lambda: True,
        device_count=lambda: 1,
        current_device=lambda: 0,
        manual_seed_all=lambda _: None,  # it uses the CPU's generator
        _is_in_bad_fork=lambda: False,
        get_amp_supported_dtype=lambda: [torch.float16, torch.bfloat16],
        set_device=lambda _: None,
        get_rng_state=lambda _=None: torch.get_rng_state(),
        set_rng_state=lambda state, _=None: torch.set_rng_state(state),
        libraries=_add_autocast(),
        Event=_Event,
        Stream=_Stream,
        current_stream=_current_stream,
        default_stream=lambda _=None: _stream_of(0),
        is_current_stream_capturing=library.IsCapturing,
        synchronize=lambda _=None: torch.accelerator.synchronize(),
        stream=_on_stream,
        device=contextlib.nullcontext,
    )
    torch._register_device_module("counting", module)
    return library


if os.getenv("PARAMO_TEST_DEVICE") != "cuda":
    _library, DEVICE = _register(), torch.device("counting:0")
elif torch.cuda.is_available():
    _library, DEVICE = None, torch.device("cuda:0")
else:
    pytest.skip("no usable GPU", allow_module_level=True)

needs_counts = pytest.mark.skipif(
    _library is None, reason="only the test device counts copies"
)
