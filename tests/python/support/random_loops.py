"""Draws training loops from a seed, and compares them with plain PyTorch.

Starting a run costs more than a short loop, so each seed draws one model and
trains that model with several loops in turn.

Paramo may refuse a selective backward pass. The plain loop then leaves out that
pass, so equal results also show that the refused pass has changed nothing.
"""

import contextlib
import copy
import functools
import random
import warnings

import torch
from torch import nn
from torch.utils.checkpoint import checkpoint

import paramo
import paramo.torch as remote
from paramo.torch.step import shared_nodes

ROWS, STEPS = 9, 4
PLACEMENTS = [
    {},
    {"sync": paramo.BSP(), "workers": 1},
    {"dense": "allreduce"},
    {"dense": "external"},
]
RULES = [
    torch.optim.SGD,
    functools.partial(torch.optim.Adagrad, initial_accumulator_value=0.5),
    functools.partial(torch.optim.SparseAdam, eps=0.05),
]
HABITS = """
    prefetch empty_batch empty_feature skip_call reorder recompute no_grad
    sample_weights learned_weights hook late_hook retain late_retain edit
    late_edit unused weight_hook two_losses towers weight_gradient
    output_gradient output_as_input all_gradients accumulate keep_zeros
    read_gradient drop_gradient scale_gradient freeze change_rate predict
""".split()
# PyTorch cannot do these with sparse gradients.
DENSE_HABITS = ["penalty", "clip_norm", "clip_value", "own_clip"]


class Model(nn.Module):
    def __init__(self, draw, is_sparse):
        super().__init__()
        self.tables = nn.ModuleList()
        modes = [None, None, "sum", "sum", "mean"] + ["max"] * (not is_sparse)
        for _ in range(draw.randint(2, 4)):
            mode, width = draw.choice(modes), draw.choice([2, 2, 3])
            bag = functools.partial(nn.EmbeddingBag, mode=mode)
            make, padding = (
                bag if mode else nn.Embedding,
                draw.choice([None, 0]),
            )
            self.tables.append(
                make(ROWS, width, padding_idx=padding, sparse=is_sparse)
            )
        self.gain = nn.Parameter(torch.ones(()), requires_grad=not is_sparse)
        # The table of each feature; two features share a table.
        self.features = [*range(len(self.tables)), 0]


class Loop:
    """Makes the same choices for a seed, with and without Paramo.

    Attributes:
        seen: all that the loop has observed, by a description.
        refused: the step and the name of each selective pass that did not run.
    """

    def __init__(self, model, optimizer, seed, refused=()):
        self._model, self._optimizer = model, optimizer
        self._device, self._draw = model.gain.device, random.Random(seed)
        known = HABITS + DENSE_HABITS * (not model.tables[0].sparse)
        self.habits = self._draw.sample(known, self._draw.randint(3, 12))
        self.seen, self._step, self._retained = {}, 0, []
        self.refused = set(refused)

    def run(self):
        model, optimizer = self._model, self._optimizer
        batches = [self._batch() for _ in range(STEPS)]
        if "prefetch" in self.habits and hasattr(optimizer, "prefetch"):
            batches = optimizer.prefetch(batches)
        for batch in batches:
            self._step += 1
            with contextlib.ExitStack() as hooks:
                self._backward(self._forward(batch), hooks)
            while self._retained:
                self._note("retained gradient", self._retained.pop().grad)
            if self._step == STEPS or not self._does("accumulate"):
                self._edit_gradients()
                optimizer.step()
                optimizer.zero_grad(set_to_none=not self._does("keep_zeros"))
                self._between_steps()
        model.tables.requires_grad_()
        with torch.no_grad():
            ids = torch.arange(ROWS)[:, None].to(self._device)
            for rows in [model.gain, *(table(ids) for table in model.tables)]:
                self._note("weights", rows)

    def _does(self, habit, chance=0.4):
        return habit in self.habits and self._draw.random() < chance

    def _note(self, what, value):
        if value is not None:
            value = value.detach()
            value = (value.to_dense() if value.is_sparse else value).tolist()
        self.seen[f"{len(self.seen)}: {what} in step {self._step}"] = value

    def _weight(self):
        return self._draw.choice(self._model.tables).weight

    def _batch(self):
        """Returns the ids of each feature, with the offsets of a bag."""
        draw, batch = self._draw, []
        size = 0 if self._does("empty_batch") else draw.choice([3, 3, 3, 1])
        for index in self._model.features:
            count, offsets = size, []
            if isinstance(self._model.tables[index], nn.EmbeddingBag):
                count = 0 if self._does("empty_feature") else 2 * size
                starts = sorted(draw.choices(range(count + 1), k=size))
                offsets = [[0, *starts][:size]]
            lists = draw.choices(range(ROWS), k=count), *offsets
            batch.append([torch.tensor(x, dtype=torch.int64) for x in lists])
        return batch

    def _forward(self, batch):
        """Returns pairs of a table's index and an output."""
        calls = zip(self._model.features, batch, strict=True)
        calls = [x for x in calls if not self._does("skip_call", 0.25)]
        if self._does("reorder"):
            self._draw.shuffle(calls)
        outputs = [(i, self._call(self._model.tables[i], x)) for i, x in calls]
        for _, output in outputs:
            self._touch(output, "")
        return outputs

    def _call(self, table, arguments):
        arguments = [x.to(self._device) for x in arguments]
        if getattr(table, "mode", None) == "sum":
            if self._does("sample_weights"):
                arguments.append((arguments[0] + 1) / ROWS)
            elif self._does("learned_weights"):
                arguments.append((arguments[0] + 1) / ROWS * self._model.gain)
        if self._does("recompute", 0.2):
            return checkpoint(
                lambda: table(*arguments).sin(), use_reentrant=False
            )
        is_constant = self._does("no_grad", 0.2)
        with torch.no_grad() if is_constant else contextlib.nullcontext():
            return table(*arguments)

    def _touch(self, output, when):
        if output.requires_grad and self._does(f"{when}retain"):
            output.retain_grad()
            self._retained.append(output)
        if output.requires_grad and self._does(f"{when}hook"):
            output.register_hook(lambda grad: grad * -0.5)
        if self._does(f"{when}edit"):
            output.mul_(0.5)

    def _tower(self, outputs):
        """Returns a number whose graph a backward pass frees."""
        total = torch.zeros((), device=self._device, requires_grad=True)
        used = [x for _, x in outputs if not self._does("unused", 0.3)]
        if used and self._draw.random() < 0.5:
            used = [torch.cat(used, 1)]
        for rows in used:
            total = total + ((rows + 0.25) * self._model.gain).sin().sum() / 4
        return total.sin()

    def _backward(self, outputs, hooks):
        left, right = (
            self._tower([x for x in outputs if x[0] % 2 == side])
            for side in (0, 1)
        )
        for _, output in outputs:
            self._touch(output, "late_")
        loss = left * (right + 2)
        if "late_edit" in self.habits:
            loss = loss + self._tower(outputs[:2])
        if self._does("penalty"):
            loss = loss + self._weight().square().sum() / 50
        self._note("loss", loss)
        if self._does("weight_hook") and (x := self._weight()).requires_grad:
            hooks.enter_context(x.register_hook(lambda grad: grad * 2))
        self._differentiate(loss, [x for _, x in outputs if x.requires_grad])
        weights = [x.weight for x in self._model.tables]
        if self._does("towers") and all(x.requires_grad for x in weights):
            self._select("tower", loss.backward, inputs=weights[::2])
            right.backward(inputs=weights[1::2])
            return
        if self._does("two_losses"):
            right.backward(retain_graph=True)
        loss.backward()

    def _differentiate(self, loss, outputs):
        """Takes selective passes that leave the weights' gradients alone."""
        inputs = []
        if (
            self._does("weight_gradient")
            and (x := self._weight()).requires_grad
        ):
            inputs.append(x)
        if outputs and self._does("output_gradient"):
            inputs.append(self._draw.choice(outputs))
        options = {"retain_graph": True, "allow_unused": True}
        differentiate = functools.partial(torch.autograd.grad, loss, **options)
        for grad in inputs and self._select("some", differentiate, inputs):
            self._note("selected gradient", grad)
        if outputs and self._does("output_as_input"):
            output = self._draw.choice(outputs)
            backward = functools.partial(loss.backward, retain_graph=True)
            self._select("input", backward, inputs=[output])
            if output.retains_grad:
                self._note("gradient of an input", output.grad)
        trained = [x for x in self._model.parameters() if x.requires_grad]
        if trained and self._does("all_gradients"):
            for grad in differentiate(trained):
                self._note("one of all gradients", grad)

    def _select(self, name, run, inputs):
        """Returns the results of a pass that Paramo may refuse."""
        if (self._step, name) not in self.refused:
            try:
                return run(inputs=inputs)
            except paramo.FailedPrecondition as error:
                assert "defer=False" in error.hint
                self.refused.add((self._step, name))
        return ()

    def _edit_gradients(self):
        parameters = list(self._model.parameters())
        clip = functools.partial(nn.utils.clip_grad_norm_, parameters)
        if self._does("scale_gradient"):
            if (grad := self._weight().grad) is not None:
                grad.mul_(0.5)
        if self._does("drop_gradient"):
            self._weight().grad = None
        if self._does("clip_norm"):
            self._note("norm", clip(0.3, self._draw.choice([1, 2, "inf"])))
        if self._does("own_clip"):
            own = getattr(self._optimizer, "clip_grad_norm_", clip)
            self._note("own norm", torch.as_tensor(own(0.3)))
        if self._does("clip_value") and self._model.gain.grad is not None:
            nn.utils.clip_grad_value_(parameters, 0.1)
        if self._does("read_gradient", 0.7):
            self._note("gradient", self._weight().grad)

    def _between_steps(self):
        if self._does("freeze"):
            weight = self._weight()
            weight.requires_grad_(not weight.requires_grad)
        if self._does("change_rate"):
            self._optimizer.param_groups[0]["lr"] = self._draw.random() / 20
        if self._does("predict"):
            with self._draw.choice([torch.no_grad, torch.inference_mode])():
                for _, output in self._forward(self._batch()):
                    self._note("prediction", output)


def compare(cluster, seed, loops, device="cpu", defer=True):
    """Twelve seeds in a row cover each rule in each placement."""
    rule, placement = RULES[seed % 3], PLACEMENTS[seed % 4]

    def optimizer_of(model):
        return rule([x for x in model.parameters() if x.requires_grad], 0.03)

    torch.manual_seed(seed)
    plain = Model(random.Random(seed), is_sparse=rule is RULES[-1])
    model, reference = copy.deepcopy(plain).to(device), optimizer_of(plain)
    options = {"name": f"loops{seed}", "tables": ["tables"], **placement}
    with (
        warnings.catch_warnings(),
        remote.distribute(
            model, optimizer_of(model), cluster, defer=defer, **options
        ) as own,
    ):
        warnings.filterwarnings("ignore", ".*(prefetch|[Ss]parse invariant)")
        for number in range(loops):
            # Each loop starts with shared nodes, as a new program does.
            shared_nodes._separate.clear()
            name = f"{seed}/{number}"
            found = Loop(model, own, name)
            try:
                found.run()
                # The graphs after a refusal have no shared node.
                assert len({step for step, _ in found.refused}) <= int(defer)
                expected = Loop(plain, reference, name, found.refused)
                expected.run()
                _assert_close(found.seen, expected.seen)
            except Exception:
                print(f"loop {number} of seed {seed} has {found.habits}")
                raise
    cluster.models.delete(options["name"])


def _assert_close(found, expected):
    assert list(found) == list(expected)
    for what, right in expected.items():
        message = f"{what} is {found[what]}, and not {right}"
        assert (found[what] is None) == (right is None), message
        if right is not None:
            a, b = torch.tensor(found[what]), torch.tensor(right)
            assert a.shape == b.shape and a.allclose(b, 1e-4, 1e-4), message
