"""The stored model is one that has existed, and has trained each example.

A random script fails, is killed and restarts, keeps stale states and modules,
writes to state dicts, and writes after `close()`. Each example has a row and a
dense weight that count its steps.
"""

import contextlib
import copy
import io
import os
import pickle
import random

import paramo
import pytest
from support import young_cluster

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from paramo.torch.open_runs import Reason  # noqa: E402
from support.replicas import die  # noqa: E402
from torch import nn  # noqa: E402
from torch.utils.data import DataLoader  # noqa: E402

young_clusters, address, cluster = young_cluster.FIXTURES

PLACEMENTS = ["servers", "allreduce", "replicate", "external"]
IDS = torch.arange(12)
EPOCHS = 3
WEIGHTS = "rows.weight", "dense"


class Counts(nn.Module):
    """Its extra state is a mark that the script sets before it closes."""

    def __init__(self):
        super().__init__()
        self.rows = nn.Embedding(len(IDS), 1, _weight=torch.zeros(len(IDS), 1))
        self.dense = nn.Parameter(torch.zeros(len(IDS)))
        self.mark = {"value": None}

    def forward(self, ids):
        return torch.stack([self.rows(ids)[:, 0], self.dense[ids]])

    def get_extra_state(self):
        return self.mark

    def set_extra_state(self, state):
        self.mark = state


class Killed(Exception):
    pass


KEPT_FORMS = [
    lambda x: x,
    lambda x: x.detach(),
    lambda x: x.detach().cpu(),
    lambda x: x.data,
    lambda x: x[:],
    nn.Parameter,
]
STALE_USES = [
    lambda model, state: pickle.dumps(state),
    lambda model, state: model.load_state_dict(state),
    lambda model, state: torch.save(state, io.BytesIO()),
    lambda model, state: copy.deepcopy(state),
    lambda model, state: {k: x.clone() for k, x in state.items() if "." in k},
]
WRITES = [
    lambda model: [x.copy_(torch.full(x.shape, 7)) for x in model.parameters()],
    lambda model: [x.mul_(0).add_(7) for x in model.parameters()],
    lambda model: [nn.init.constant_(x, 7) for x in model.parameters()],
]
ENTRY_WRITES = [
    lambda x: x.add_(1),
    lambda x: x.data.copy_(x + 1),
    lambda x: x.__setitem__(slice(None), x + 1),
    lambda x: x.numpy().__iadd__(1),
]
WHOLE_USES = [
    lambda model, optimizer: model(IDS),
    lambda model, optimizer: model.state_dict(),
    lambda model, optimizer: optimizer.checkpoint(),
    lambda model, optimizer: optimizer.close(),
]


class Script:
    def __init__(self, cluster, name, placement, choose):
        self.cluster = cluster
        self.name = name
        self.placement = placement
        self.choose = choose
        self.has_generator = choose.random() < 0.5
        self.checkpoint = None

    @property
    def loads_anyway(self):
        """Many scripts load their checkpoint even if the cluster is whole."""
        return self.choose.random() < 0.5

    def keep(self, model):
        """Returns a state that shares the model's memory."""
        form = self.choose.choice(KEPT_FORMS)
        items = model.state_dict().items()
        return {k: form(x) if torch.is_tensor(x) else x for k, x in items}

    def start(self, **options):
        model = Counts()
        self.early = self.keep(model)
        own = model, torch.optim.SGD(model.parameters(), 1), self.cluster
        options = {"name": self.name, "run": "first"} | options
        if self.placement == "replicate":
            return model, remote.replicate(*own, **options)
        return model, remote.distribute(*own, dense=self.placement, **options)

    def attempt(self, steps):
        """Returns the model if it has finished within so many steps."""
        model, optimizer = self.start()
        with contextlib.suppress(ZeroDivisionError, Killed), optimizer:
            self.repair(model, optimizer)
            rows, dense = model(IDS).detach()
            assert rows.equal(dense)
            self.train(model, optimizer, steps)
            if self.placement != "replicate":
                self.write_to_entries(model, optimizer)
            model.mark = {"value": "closed"}
            return model
        return None

    def write_to_entries(self, model, optimizer):
        whole = copy.deepcopy(model.state_dict())
        write = self.choose.choice(ENTRY_WRITES)
        for entry in filter(torch.is_tensor, model.state_dict().values()):
            write(entry)
        for use in self.choose.sample(WHOLE_USES, len(WHOLE_USES)):
            with pytest.raises(paramo.InvalidArgument, match="holds a copy"):
                use(model, optimizer)
        model.load_state_dict(whole)

    def repair(self, model, optimizer):
        loads = self.checkpoint and self.loads_anyway
        try:
            optimizer.checkpoint()
        except paramo.FailedPrecondition as error:
            assert self.placement in ("allreduce", "external")
            assert "load a checkpoint" in error.hint
            loads = True
        if loads:
            model.load_state_dict(self.checkpoint[0])
            optimizer.load_state_dict(copy.deepcopy(self.checkpoint[1]))
        self.save(model, optimizer, self.checkpoint is None)

    def save(self, model, optimizer, is_due):
        if is_due:
            states = model.state_dict(), optimizer.state_dict()
            self.checkpoint = copy.deepcopy(states)

    def train(self, model, optimizer, steps):
        choose = self.choose
        own = torch.Generator().manual_seed(choose.getrandbits(32))
        generator = own if self.has_generator else None
        loader = DataLoader(IDS, 3, shuffle=True, generator=generator)
        while optimizer.epoch < EPOCHS:
            for ids in optimizer.batches(loader):
                if not steps:
                    self.fail(optimizer)
                steps -= 1
                kept = self.keep(model)
                clones = {k: x.clone() for k, x in kept.items() if k in WEIGHTS}
                optimizer.zero_grad()
                (-model(ids).sum()).backward()
                optimizer.step()
                assert clones["rows.weight"][:, 0].equal(clones["dense"])
                has_table = self.placement != "replicate"
                for state in (kept, self.early) if has_table else ():
                    with pytest.raises(paramo.InvalidArgument, match="older"):
                        choose.choice(STALE_USES)(model, state)
                self.save(model, optimizer, choose.random() < 0.3)

    def fail(self, optimizer):
        if self.choose.random() < 0.3:
            raise ZeroDivisionError
        if self.placement in ("allreduce", "replicate"):
            die(optimizer)
        else:
            optimizer._paramo_run.end(Reason.LEAVE, OSError("killed"))
        raise Killed


def assert_trained(model):
    assert model(IDS).eq(EPOCHS).all(), model(IDS)
    assert model.mark == {"value": "closed"}


@pytest.mark.parametrize("placement", PLACEMENTS)
@pytest.mark.parametrize(
    "number",
    [0, *(pytest.param(x, marks=pytest.mark.soak) for x in range(1, 9))],
)
def test_a_random_script_stores_a_whole_model_of_all_examples(
    cluster, name, tmp_path, placement, number
):
    own = 10 * number + PLACEMENTS.index(placement)
    choose = random.Random(seed := int(os.environ.get("PARAMO_SEED", own)))
    print(f"PARAMO_SEED={seed}")
    torch.manual_seed(seed)
    script = Script(cluster, name, placement, choose)
    for steps in *(choose.randint(0, 2) for _ in range(5)), -1:
        model = script.attempt(steps)
    with torch.no_grad():
        choose.choice(WRITES)(model)
        assert model(IDS).eq(7).all()
        model.rows.reset_parameters()
        assert not model(IDS)[0].eq(7).any()
    version = cluster.models.publish(name, tmp_path)
    served = Counts()
    with remote.attach(served, name, version=version, store=tmp_path):
        assert_trained(served)
    model, optimizer = script.start(run="second", existing="resume")
    with pytest.raises(ZeroDivisionError), optimizer:
        assert_trained(model)
        raise ZeroDivisionError
    later, optimizer = script.start(run="second", existing="resume")
    with optimizer:
        later(IDS).sum().backward()
        optimizer.step()
    if placement != "replicate":
        with pytest.raises(paramo.FailedPrecondition, match="a later run"):
            choose.choice(WHOLE_USES[:2])(model, None)
