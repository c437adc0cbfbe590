"""The NCCL backend, with a thread and a GPU per rank and a real group."""

import contextlib
import ctypes
import functools
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

import paramo
from paramo.check_gpu.collectives import run_ranks
from paramo.check_gpu.runtime import GpuArray
from paramo.nccl_link import NcclLink

MEMCPY_ON_DEVICE = 3
NCCL_SYSTEM_ERROR, NCCL_REMOTE_ERROR = 2, 6


@pytest.fixture
def on_ranks(cuda, local):
    """Runs `body(group, nccl)` on two ranks, or on three if there are GPUs."""
    if cuda.gpus < 2:
        pytest.skip("needs two GPUs")
    return functools.partial(run_ranks, local.address, min(cuda.gpus, 3))


def test_threads_may_exit_between_calls(cuda, on_ranks):
    def in_new_thread(function, *args):
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(function, *args).result()

    def body(group, _):
        array = GpuArray(cuda, [1])
        nccl = in_new_thread(paramo.Nccl, group, group.rank)
        in_new_thread(nccl.all_reduce, array)
        assert nccl.all_reduce(array).get() == [group.size**2]

    on_ranks(body)


def test_bad_calls_name_their_cause_and_leave_the_group_usable(cuda, on_ranks):
    def body(group, nccl):
        def refused(pattern):
            return pytest.raises(paramo.InvalidArgument, match=pattern)

        ones, host = GpuArray(cuda, [1, 1]), np.ones(2, "f4")
        uneven = GpuArray(cuda, [1] * (4 + group.rank))
        with refused(r"rank 0 has all_reduce\(float32\[4\]"):
            nccl.all_reduce(uneven)
        with refused(r"rank 0 has broadcast\(float32\[2\], root 0"):
            nccl.broadcast(ones, root=group.rank)
        if group.rank < 2:
            with refused(r"rank 1 has transfer\(float32\[5\]"):
                (nccl.send, nccl.receive)[group.rank](uneven, 1 - group.rank)
        with refused("root 9.*no such rank"):
            nccl.broadcast(ones, root=9)
        with refused("one input for each rank"):
            nccl.all_gather(ones, out=ones)
        with refused("types must be equal"):
            nccl.all_gather(ones, out=GpuArray(cuda, [1], "i4"))
        with refused("floating-point"):
            nccl.all_reduce(GpuArray(cuda, [1], "i4"), "mean")
        with refused("in GPU memory"):
            nccl.all_reduce(host)
        for pattern, change in [
            ("not contiguous", {"strides": (8,)}),
            ("float16", {"typestr": "<f2"}),
            ("read-only", {"data": (1, True)}),
            (
                "not in the memory of GPU 1",
                host.__array_interface__ if group.rank == 1 else {},
            ),
        ]:
            array = GpuArray(cuda, [1, 1])
            array.__cuda_array_interface__.update(change)
            with refused(pattern):
                nccl.all_reduce(array)
        with pytest.raises(paramo.FailedPrecondition, match="no GPU 99"):
            paramo.Nccl(group, device=group.rank or 99)
        assert nccl.all_reduce(ones).get() == [group.size] * 2

    on_ranks(body)


def test_survivors_reconnect_after_a_rank_leaves(cuda, on_ranks):
    def body(group, nccl):
        device, size = group.rank, group.size
        array = nccl.all_reduce(GpuArray(cuda, [1]))
        if device == 0:
            return
        with pytest.raises(paramo.Aborted):
            nccl.all_reduce(array)
        group.reform()
        with pytest.raises(paramo.Aborted, match="connect NCCL again"):
            nccl.all_reduce(array)
        paramo.Nccl(group, device).all_reduce(array)
        assert array.get() == [size * (size - 1)]

    on_ranks(body)


def test_agreed_all_reduces_send_nothing_over_the_group(cuda, on_ranks):
    def body(group, nccl):
        array, before = GpuArray(cuda, [1]), group.bytes_sent
        group._set_agreed(True)
        nccl.all_reduce(nccl.all_reduce(array))
        assert group.bytes_sent == before
        group.barrier()
        assert array.get() == [group.size**2]
        group._set_agreed(False)

    on_ranks(body)


def test_a_rank_that_leaves_releases_the_agreed_calls_of_others(cuda, on_ranks):
    def body(group, nccl):
        array = GpuArray(cuda, [1])
        group._set_agreed(True)
        if group.rank > 0:
            with pytest.raises(paramo.Aborted):
                nccl.all_reduce(array)
            assert array.get() == [1]

    on_ranks(body)


def test_emulated_failure_at_any_call_shows_no_partial_result(cuda, on_ranks):
    def body(group, nccl):
        for call in itertools.count(1):
            array = GpuArray(cuda, [1])
            together.wait()
            cuda.EmulatorFailCall(call)
            together.wait()
            allowed = [[3]]
            try:
                nccl.all_reduce(array)
            except paramo.ParamoError as error:
                errors.setdefault(call, []).append(str(error))
                # Only the wait for the final copy can fail after that copy.
                copied = "cudaStreamSynchronize" in str(error)
                allowed = [[1], [3]] if copied else [[1]]
            together.wait()
            cuda.EmulatorFailCall(0)
            if array.get() not in allowed:
                wrong.append((array.get(), errors.get(call)))
            if call not in errors:
                return
            group.reform()
            nccl = paramo.Nccl(group, group.rank)

    errors, wrong, together = {}, [], threading.Barrier(3, timeout=60)
    on_ranks(body)
    assert not wrong
    assert len(errors) > 30
    assert all("emulated error" in "".join(texts) for texts in errors.values())


def test_all_ranks_use_the_ring_while_one_lacks_nccl(cuda, on_ranks):
    def body(group, _):
        link, device = NcclLink(group, timeout=60), group.rank
        assert link.connect(device or 99) is None
        assert group.all_reduce(np.ones(1)) == group.size
        if device == 0:
            return
        with pytest.raises(paramo.Aborted):
            group.barrier()
        group.reform()
        array = GpuArray(cuda, [1])
        assert cuda.cudaDeviceSynchronize() == 0
        assert link.connect(device).all_reduce(array).get() == [group.size]

    on_ranks(body)


def test_emulated_failure_to_connect_is_not_repeated(cuda, on_ranks):
    def body(group, _):
        for call in itertools.count(1):
            link = NcclLink(group, timeout=60)
            together.wait()
            cuda.EmulatorFailCall(call)
            together.wait()
            with contextlib.suppress(paramo.Aborted):
                link.connect(group.rank)
            if not link.is_usable(group.rank):
                refused.append(group.rank)
            together.wait()
            cuda.EmulatorFailCall(0)
            group.abort()
            group.reform()
            if refused or call == 20:
                break
        assert group.all_reduce(np.ones(1)) == 3

    refused, together = [], threading.Barrier(3, timeout=60)
    on_ranks(body)
    assert len(refused) == 1


@pytest.mark.parametrize(
    "error, attempts", [(NCCL_SYSTEM_ERROR, 1), (NCCL_REMOTE_ERROR, 3)]
)
def test_emulated_transport_error_sends_all_ranks_to_the_ring(
    cuda, on_ranks, capsys, error, attempts
):
    def body(group, _):
        link, first = NcclLink(group, timeout=60), group.generation
        array = GpuArray(cuda, [group.rank])
        assert cuda.cudaDeviceSynchronize() == 0
        while group.all_reduce(np.array([link.is_usable(group.rank)]), "min"):
            assert group.generation - first < attempts
            together.wait()
            with pytest.raises(paramo.Aborted):
                link.connect(group.rank)
                link.average(array)
            group.reform()
        assert group.generation - first == attempts

    together = threading.Barrier(3, timeout=60)
    cuda.EmulatorBreakTransport(1, error)
    try:
        on_ranks(body)
    finally:
        cuda.EmulatorBreakTransport(1, 0)
    assert "unavailable: NCCL" in capsys.readouterr().err


def test_aborts_between_completed_rounds_keep_nccl(cuda, on_ranks):
    def body(group, _):
        link, array = NcclLink(group, timeout=60), GpuArray(cuda, [1])
        assert cuda.cudaDeviceSynchronize() == 0
        for _ in range(4):
            link.connect(group.rank)
            link.average(array)
            link.note_success()
            together.wait()
            group.abort()
            for _ in range(4):  # one for each bucket of a backward pass
                with pytest.raises(paramo.Aborted):
                    link.average(array)
            group.reform()
        assert link.is_usable(group.rank)

    together = threading.Barrier(min(cuda.gpus, 3), timeout=60)
    on_ranks(body)


@pytest.mark.parametrize("synchronize", [True, False])
def test_emulated_call_waits_for_other_streams_on_request(
    cuda, on_ranks, synchronize
):
    def body(group, _):
        nccl = paramo.Nccl(group, group.rank, synchronize=synchronize)
        source, array = GpuArray(cuda, [5]), GpuArray(cuda, [0])
        result = GpuArray(cuda, [1] * 3)
        nccl.all_reduce(result)  # allocates the scratch memory
        stream, non_blocking = ctypes.c_void_p(), 1
        cuda.cudaStreamCreateWithFlags(ctypes.byref(stream), non_blocking)
        cuda.cudaMemcpyAsync(
            array._data, source._data, array._bytes, MEMCPY_ON_DEVICE, stream
        )
        nccl.all_gather(array, out=result)
        assert result.get() == [5 if synchronize else 0] * 3

    on_ranks(body)
