"""A placement that the package does not know: dense layers in one process."""

import torch

from paramo.torch.data.position import Position
from paramo.torch.embedding import Embedding, to_table
from paramo.torch.model import extras
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.values import decode, encode
from paramo.torch.optimizers.base import RunOptimizer
from paramo.torch.run import process
from paramo.torch.run.placement import Placement
from paramo.torch.run.plan import Survey
from paramo.torch.run.run import Run
from paramo.torch.run.state import Policy


class InProcess(Placement):
    """Applies SGD itself, and saves the dense layers as the model's values."""

    def survey(self):
        self.reload()
        return Survey(is_stored=bool(self._state.model.stored))

    def reset(self, plan):
        model = self._state.model
        model.reset(list(model.entries), with_state=True)

    def reload(self):
        self._state.model.reload()

    def load(self, plan):
        state, model = self._state, self._state.model
        if plan.keeps:
            names = dict(model.parts.dense())
            model.values.load(model.parts, model.entries, names)
            state.progress.steps = model.store.run().get("step", 0)
            names = () if plan.renews else state.extras
            for name, data in model.store.read(names).items():
                state.extras[name].load_state_dict(decode(data))
        state.pipeline.tables.bind()
        model.record()
        state.interval.restart()

    @torch.no_grad()
    def apply(self, step):
        [group] = self._state.optimizer.param_groups
        for parameter in self._state.model.parts.names if step.updates else ():
            parameter -= group["lr"] * parameter.grad
        return True

    def save(self):
        state = self._state
        saved = {k: encode(x.state_dict()) for k, x in state.extras.items()}
        state.model.store.write(saved)
        state.model.save({"step": state.progress.steps})


class ToyOptimizer(RunOptimizer):
    def __init__(
        self,
        model,
        optimizer,
        cluster,
        name,
        existing=None,
        scheduler=None,
        checkpoint_steps=200,
        run=None,
    ):
        process.make_room(cluster, name, run, optimizer)
        table = f"{name}.rows.words"
        if not isinstance(model.words, Embedding):
            to_table(model.words, cluster=cluster, name=table)
        self.optimizer, self.param_groups = optimizer, optimizer.param_groups
        made = Run(
            InProcess,
            Policy(returns_ack=False),
            cluster,
            name,
            optimizer,
            BoundModel(cluster, name, model, "servers"),
            extras.by_argument(scheduler, None, ()),
            Position(),
            existing,
            checkpoint_steps,
            run,
        )
        self._paramo_adopt(made)

    def step(self, closure=None):
        return self._paramo_step(closure)
