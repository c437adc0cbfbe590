"""Scripts that load and write weights between steps, as lists of actions."""

import contextlib
import copy
import functools
import os
import signal
import sys
import warnings
from unittest import mock

import paramo
import paramo.torch as remote
import torch
from paramo.torch.run import tracked_set
from paramo.torch.servers import closing_peers
from paramo.torch.serving import attached
from pytorch.fixtures.export_steps import EXPORTS
from support.waiting import TIMEOUT
from torch import distributed, nn

ROWS = 8
PLACEMENTS = {
    "no job": remote.distribute,
    "bsp": functools.partial(remote.distribute, sync=paramo.BSP()),
    "async": functools.partial(remote.distribute, sync=paramo.Async()),
    "hybrid": functools.partial(remote.distribute, dense="allreduce"),
    "replicate": functools.partial(remote.replicate, checkpoint_steps=200),
    "external": functools.partial(remote.distribute, dense="external"),
}


class Net(nn.Module):
    def __init__(self, seed=0):
        super().__init__()
        self.words = nn.Embedding(ROWS, 3)
        self.body = nn.Linear(3, 3, bias=False)
        self.norm = nn.BatchNorm1d(3)
        self.head = nn.Linear(3, 1)
        self.frozen = nn.Parameter(torch.empty(3), requires_grad=False)
        random = torch.Generator().manual_seed(seed)
        for parameter in self.parameters():
            parameter.data.normal_(0, 0.5, generator=random)
        self.norm.running_mean.normal_(generator=random)
        self.norm.num_batches_tracked.fill_(100 * seed)

    def forward(self, ids):
        hidden = self.norm(self.body(self.words(ids))) + self.frozen
        return (self.head(hidden.tanh())[:, 0] - ids % 2).square().mean()

    def dense(self):
        return [*self.body.parameters(), *self.head.parameters()]

    def values(self):
        with torch.no_grad():
            found = {"words.weight": self.words(torch.arange(ROWS)) + 0}
        for name, x in (*self.named_parameters(), *self.named_buffers()):
            if name not in found:
                found[name] = x.detach().clone()
        return found


class Script:
    """Each action is a method. All workers train the same batches, so a plain
    optimizer gives the result of any number of synchronous workers."""

    def __init__(self, model, optimizer):
        self.model = model
        self.optimizer = optimizer
        self.steps = 0

    def play(self, actions):
        for action in actions.split():
            if action in EXPORTS:
                EXPORTS[action](self.model, "body", "norm")
            else:
                getattr(self, action)()
        return self

    def step(self):
        self.optimizer.zero_grad()
        self.model((torch.arange(6) + self.steps) % ROWS).backward()
        self.optimizer.step()
        self.steps += 1

    def load(self):
        self.model.load_state_dict(Net(1).state_dict())

    def load_other(self):
        self.model.load_state_dict(Net(2).state_dict())

    def load_head(self):
        self.model.head.load_state_dict(Net(3).head.state_dict())

    def load_statistics(self):
        state = dict(Net(4).norm.named_buffers())
        self.model.norm.load_state_dict(state, strict=False)

    def load_and_undo(self):
        own = copy.deepcopy(self.model.head.state_dict())
        self.load_head()
        self.model.head.load_state_dict(own)

    @torch.no_grad()
    def shrink(self):
        self.model.body.weight.mul_(0.9)

    @torch.no_grad()
    def clamp(self):
        self.model.head.weight.clamp_(-0.1, 0.1)

    def clamp_data(self):
        weight = self.model.head.weight
        weight.data = weight.data.clamp(min=0)

    def cast_data(self):
        for dtype in torch.half, torch.float, torch.half:
            for parameter in self.model.parameters():
                parameter.data = parameter.data.to(dtype)

    def reparametrize(self):
        nn.utils.parametrizations.orthogonal(self.model.body)

    def remove_norm(self):
        self.model.norm = nn.Identity()

    def merge_frozen(self):
        """As an adapter is merged into its base layer."""
        self.model.frozen.data += 1

    def fuse_in_place(self):
        """No parameter's version or address shows this write."""
        norm = self.model.norm
        scale = norm.weight * (norm.running_var + norm.eps).rsqrt()
        self.model.body.weight.data.mul_(scale.detach()[:, None])
        self.remove_norm()

    def assign(self):
        self.model.load_state_dict(Net(1).state_dict(), assign=True)

    def assign_head(self):
        state = Net(3).head.state_dict()
        self.model.head.load_state_dict(state, assign=True)

    def cast_thrice(self):
        self.model.half().float().bfloat16()

    def replace_data(self):
        self.model.body.weight.data = 2 * self.model.body.weight.data

    def epoch(self):
        """Rank 0 sits out the last two of four steps."""
        for _ in self.optimizer.batches(range(2 + 2 * self.optimizer.rank)):
            self.steps = self.optimizer.steps
            self.play("step shrink")

    def stream(self):
        """One worker's partition pauses from step 2 to step 6."""

        def read(partition, offset):
            while offset < (40 if partition else 4):
                if partition or offset < 2 or self.optimizer.steps >= 6:
                    offset += 1
                    yield offset, offset
                else:
                    yield None

        stream = remote.Stream([0, 1], read, follow=False)
        for _ in self.optimizer.batches(stream):
            self.play("step shrink")

    def exit(self):
        sys.exit()

    def write_data(self):
        for own, other in zip(self.model.dense(), Net(5).dense(), strict=True):
            own.data.copy_(other)

    def evaluate_average(self):
        self.write_and_undo(lambda: self.model.eval()(torch.arange(ROWS)))
        self.model.train()

    @torch.no_grad()
    def write_and_undo(self, meanwhile=lambda: None):
        saved = [x.clone() for x in self.model.dense()]
        self.write_data()
        meanwhile()
        for own, values in zip(self.model.dense(), saved, strict=True):
            own.copy_(values)

    def write_nan(self):
        self.model.head.bias.data.fill_(torch.nan)

    def checkpoint(self):
        getattr(self.optimizer, "checkpoint", lambda: None)()

    def close(self):
        self.optimizer.close()

    def meet(self):
        distributed.barrier()

    def lose_patience(self):
        """`close` then takes a silent peer for one that has finished."""
        closing_peers.PATIENCE_SECONDS = 0

    def terminate(self):
        signal.raise_signal(signal.SIGTERM)

    def fail(self):
        raise ZeroDivisionError

    def die(self):
        """Leaves without a save."""
        run = self.optimizer._paramo_run
        with mock.patch.object(run.placement, "save_last"):
            run.end(remote.open_runs.Reason.LEAVE, OSError("killed"))


def expected(actions):
    """Returns the values that plain PyTorch has after these actions."""
    model = Net()
    Script(model, torch.optim.SGD(model.parameters(), 0.1)).play(actions)
    return model.values()


def stored(address, name):
    """Also reads a model that is refused because of its unsaved steps."""
    model = Net(9)
    with (
        paramo.connect(address) as cluster,
        mock.patch.object(attached, "refuse_killed"),
        remote.attach(model, name, cluster),
    ):
        return model.values()


@contextlib.contextmanager
def _recording_refusal(caught):
    """Lists the error of a worker that has no trained weights left."""
    try:
        yield
    except paramo.FailedPrecondition as error:
        if "has overwritten" not in error.message:
            raise
        caught.append(error)


def work(address, name, placement, has_table, scripts, **options):
    """Plays this rank's script in a `RankPool`, and returns its messages."""
    rank = distributed.get_rank()
    closing_peers.PATIENCE_SECONDS = TIMEOUT
    copy_bytes = options.pop("copy_bytes", tracked_set.COPY_BYTES_MAX)
    options["workers"] = 1 if placement == "no job" else len(scripts)
    if placement == "no job":  # a peer may already have trained
        options["existing"] = "resume"
    if placement != "replicate":
        options["tables"] = ["words"] * has_table
    variables = {"RANK": str(rank), "WORLD_SIZE": str(len(scripts))}
    model = Net()
    plain = torch.optim.SGD(model.parameters(), 0.1)
    with (
        mock.patch.dict(os.environ, variables),
        mock.patch.object(tracked_set, "COPY_BYTES_MAX", copy_bytes),
        warnings.catch_warnings(record=True) as caught,
        contextlib.suppress(ZeroDivisionError, SystemExit),
        _recording_refusal(caught),
        paramo.connect(address) as cluster,
    ):
        warnings.simplefilter("always")
        warnings.filterwarnings("ignore", "running statistics differ")
        warnings.filterwarnings("ignore", ".* has never trained")
        wrap = PLACEMENTS[placement]
        with wrap(model, plain, cluster, name=name, **options) as optimizer:
            Script(model, optimizer).play(scripts[rank])
    return [str(x.message) for x in caught]
