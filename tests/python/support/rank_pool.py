"""Runs functions on the ranks of a process group, in reused processes."""

import contextlib
import datetime
import itertools
import os
import pickle
import signal
import sys
import traceback
import warnings
from multiprocessing import forkserver
from typing import NamedTuple
from unittest import mock

import pytest

from support.isolation import seed_torch
from support.processes import fork_context
from support.waiting import TIMEOUT


class Failed(NamedTuple):
    """The result of a rank that has raised an error, or was killed."""

    kind: str
    trace: str


class RankPool:
    """`modules` are imported once, for all ranks. They may register another
    `backend`."""

    def __init__(self, folder, *modules, backend="gloo"):
        self._backend = backend
        self._context = fork_context(*modules)
        # The fork server looks for them without this process's `sys.path`.
        with mock.patch.dict(os.environ, PYTHONPATH=os.pathsep.join(sys.path)):
            forkserver.ensure_running()
        self._stores = (folder / f"store{x}" for x in itertools.count())
        self._ranks = {}

    def close(self):
        while self._ranks:
            process, _ = self._ranks.popitem()[1]
            process.kill()
            process.join()

    def start(self, size, function, *args, **options):
        """Returns a function that waits for each rank's result or `Failed`.

        Paramo's warnings are errors. A rank may skip the test.
        """
        call = next(self._stores), size, function, args, options
        for rank in range(size):
            self._pipe(rank).send(call)
        return lambda: self._results(size)

    def has_ended(self, rank):
        return self._ranks[rank][1].poll()

    def run(self, size, function, *args, **options):
        results = self.start(size, function, *args, **options)()
        errors = [x.trace for x in results if isinstance(x, Failed)]
        assert not errors, "\n".join(errors)
        return results

    def _pipe(self, rank):
        if rank not in self._ranks:
            own, other = self._context.Pipe()
            arguments = rank, other, self._backend
            process = self._context.Process(target=_serve, args=arguments)
            process.start()
            other.close()
            self._ranks[rank] = process, own
        return self._ranks[rank][1]

    def _results(self, size):
        results = [self._result(rank) for rank in range(size)]
        for result in results:
            if isinstance(result, Failed) and result.kind == "Skipped":
                pytest.skip(result.trace.splitlines()[-1])
        return results

    def _result(self, rank):
        process, pipe = self._ranks[rank]
        if not pipe.poll(TIMEOUT):
            self.close()
            raise TimeoutError(f"rank {rank} has not returned")
        try:
            result = pickle.loads(pipe.recv_bytes())
        except EOFError:
            result = Failed("killed", f"rank {rank} was killed")
        if isinstance(result, Failed):
            process.join()
            del self._ranks[rank]
        return result


@contextlib.contextmanager
def rank_environments(size):
    """Yields each rank's variables, and hosts their store like torchrun."""
    from torch import distributed

    store = distributed.TCPStore("127.0.0.1", 0, is_master=True)
    shared = {
        "MASTER_ADDR": "127.0.0.1",
        "MASTER_PORT": str(store.port),
        "TORCHELASTIC_USE_AGENT_STORE": "True",
        "TORCHELASTIC_RESTART_COUNT": "0",
        "TORCHELASTIC_RUN_ID": str(store.port),
        "GROUP_RANK": "0",
        **dict.fromkeys(["WORLD_SIZE", "LOCAL_WORLD_SIZE"], str(size)),
    }
    ranks = map(str, range(size))
    yield [shared | {"RANK": x, "LOCAL_RANK": x} for x in ranks]


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def _serve(rank, pipe, backend):
    from torch import cuda, distributed

    if backend == "nccl":
        cuda.set_device(rank)
    timeout = datetime.timedelta(seconds=TIMEOUT)
    while True:
        store, size, function, args, options = pipe.recv()
        distributed.init_process_group(
            backend, f"file://{store}", timeout, size, rank
        )
        seed_torch("rank")  # Forks also begin with equal generators.
        try:
            with warnings.catch_warnings():
                warnings.filterwarnings("error", module="paramo")
                result = function(*args, **options)
                if distributed.is_initialized():
                    distributed.barrier()
        except BaseException as error:
            result = Failed(type(error).__name__, traceback.format_exc())
            pipe.send_bytes(pickle.dumps(result))
            # Only the end of the process closes all connections to its peers.
            os._exit(1)
        if distributed.is_initialized():
            distributed.destroy_process_group()
        pipe.send_bytes(pickle.dumps(result))  # `send` would share tensors
