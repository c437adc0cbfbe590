"""Moves a run to another number of shards, by docs/operate/operations.md."""

import os
import signal
import subprocess

import pytest
from support.local_cluster import PatientCluster
from support.manual_blocks import blocks, read
from support.processes import fork_context
from support.snapshots import contents, files, table_names
from support.waiting import TIMEOUT

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

from torch import nn  # noqa: E402
from torch.utils.data import DataLoader, TensorDataset  # noqa: E402

from paramo.torch import Sampler, distribute  # noqa: E402

FORKS = fork_context("paramo.torch")
ROWS, USED_ROWS = 4000, 160


def train(address, name, dense, pipe):
    """Reports each step through the pipe, and then waits for an order."""
    torch.manual_seed(0)
    model = nn.Sequential(nn.Embedding(ROWS, 16), nn.Linear(16, 1))
    data = TensorDataset(torch.arange(USED_ROWS), torch.rand(USED_ROWS, 1))
    loader = DataLoader(data, batch_sampler=Sampler(data, 16, shuffle=True))
    plain = torch.optim.Adam(model.parameters(), 0.05)
    options = {"name": name, "run": "first", "dense": dense, "workers": 1}
    options["scheduler"] = torch.optim.lr_scheduler.ExponentialLR(plain, 0.99)
    if dense == "servers":
        options["sync"] = paramo.BSP()
    with (
        paramo.connect(address) as cluster,
        distribute(model, plain, cluster, **options) as optimizer,
    ):
        while True:
            for ids, labels in optimizer.batches(loader):
                optimizer.zero_grad()
                loss = nn.functional.mse_loss(model(ids), labels)
                loss.backward()
                optimizer.step()
                options["scheduler"].step()
                pipe.send((optimizer.steps, ids.tolist(), loss.item()))
                order = pipe.recv()
                if order == "stop":
                    os.kill(os.getpid(), signal.SIGTERM)
                elif order == "finish":
                    weights = model.state_dict()
                    pipe.send([x.numpy().tobytes() for x in weights.values()])
                    return


class Worker:
    """Appends the steps that it takes to `steps`."""

    def __init__(self, processes, steps, *arguments):
        self._steps = steps
        self._pipe, theirs = FORKS.Pipe()
        self._process = FORKS.Process(target=train, args=(*arguments, theirs))
        self._process.start()
        theirs.close()
        processes.callback(self._pipe.close)
        processes.callback(self._process.kill)
        steps.append(self._pipe.recv())

    def step(self):
        self._pipe.send("step")
        self._steps.append(self._pipe.recv())

    def stop(self):
        self._pipe.send("stop")
        with pytest.raises(EOFError):
            while True:
                self._steps.append(self._pipe.recv())
                self._pipe.send("step")
        self._process.join(TIMEOUT)
        assert self._process.exitcode == 143

    def finish(self, steps):
        """Returns the weights after that many steps."""
        while len(self._steps) < steps:
            self.step()
        self._pipe.send("finish")
        weights = self._pipe.recv()
        self._process.join(TIMEOUT)
        assert self._process.exitcode == 0
        return weights


@pytest.fixture(scope="module")
def clusters():
    with PatientCluster(shards=2) as old, PatientCluster(shards=8) as new:
        yield old.address, new.address


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_a_moved_run_equals_one_in_place(clusters, processes, tmp_path, dense):
    old, new = clusters
    page = read("docs/operate/operations.md")
    _, rest = page.split("## Changing the number of")
    section, _ = rest.split("\n## ", 1)
    during_training, in_the_pause = (x.code for x in blocks(section))
    variables = {"OLD": old, "NEW": new, "MODEL": dense, "STORE": str(tmp_path)}
    variables["PATH"] = f"{os.environ['PARAMO_BIN']}:{os.defpath}"

    def start(code):
        return processes.start(["bash", "-euc", code], env=variables)

    moved = []
    worker = Worker(processes, moved, old, dense, dense)
    staging = start(during_training)
    while True:
        worker.step()
        try:
            assert staging.wait(0.2) == 0
            break
        except subprocess.TimeoutExpired:
            continue
    for _ in range(3):
        worker.step()
    worker.stop()

    # The pause must not read the first copy of the table.
    staged = max(files(tmp_path / "chunks"), key=os.path.getsize)
    staged.write_bytes(bytes(staged.stat().st_size))
    assert start(in_the_pause).wait(TIMEOUT) == 0
    with paramo.connect(old) as source, paramo.connect(new) as target:
        names = source.models.show(dense)["tables"]
        assert {x for x in table_names(target) if dense in x} == set(names)
        assert not any("restoring" in x for x in table_names(target))
        for name in names:
            assert contents(target.table(name)) == contents(source.table(name))

    steps = len(moved) + 12  # beyond the end of an epoch
    weights = Worker(processes, moved, new, dense, dense).finish(steps)
    unmoved = []
    reference = Worker(processes, unmoved, old, "reference", dense)
    assert reference.finish(steps) == weights
    assert moved == unmoved
    with paramo.connect(old) as source:
        source.models.delete("reference")
