"""One program with the settings of a GPU job, with and without Paramo."""

import contextlib
import dataclasses
import functools
import io
import os
import warnings
from unittest import mock

import torch
import torch.distributed.checkpoint as dcp
from counting_device import DEVICE, check_races
from device_group import taking_cpu_tensors
from torch import distributed, nn
from torch.distributed import fsdp
from torch.distributed.checkpoint import state_dict as states
from torch.utils.checkpoint import checkpoint

import paramo
import paramo.torch as remote
from paramo.step_meter import StepMeter

ROWS, SAVED_STEP, STEPS = 16, 2, 4
WRAPS = {
    "servers": functools.partial(
        remote.distribute, sync=paramo.BSP(), workers=2
    ),
    "hybrid": functools.partial(
        remote.distribute, dense="allreduce", workers=2
    ),
    "replicate": functools.partial(remote.replicate, workers=2),
}
EXTERNAL = functools.partial(remote.distribute, dense="external")
FULL = states.StateDictOptions(full_state_dict=True)


@dataclasses.dataclass(frozen=True)
class Settings:
    """Attributes:
    placement: a key of `WRAPS`, "ddp" or "fsdp". The last may end in "-policy"
        for FSDP2's own mixed precision, or in "-offload".
    precision: "float16" has a `GradScaler`, and its first step overflows.
    checkpoints: "async" ones are sharded. "full" ones are loaded by each rank,
        and "broadcast" ones by rank 0.
    """

    placement: str
    precision: str = "bfloat16"
    checkpoints: str = "full"
    clips: bool = False
    accumulates: bool = False
    recomputes: bool = False
    compiles: bool = False
    is_meta: bool = False
    prefetches: bool = False


class Net(nn.Module):
    def __init__(self, recomputes=False):
        super().__init__()
        torch.manual_seed(0)
        self.users, self.items = nn.Embedding(ROWS, 4), nn.EmbeddingBag(ROWS, 4)
        self.body = nn.Sequential(nn.Linear(8, 8), nn.Tanh(), nn.Linear(8, 2))
        self.recomputes = recomputes

    def forward(self, ids):
        if self.recomputes:
            return checkpoint(self.score, ids, use_reentrant=False)
        return self.score(ids)

    def score(self, ids):
        rows = self.users(ids[:, 0]), self.items(ids[:, 1:])
        return self.body(torch.cat(rows, 1))


@torch.no_grad()
def fill_with_nan(module):
    """Memory from `to_empty` may hold anything, so the tests take the worst."""
    for parameter in module.parameters():
        parameter.fill_(torch.nan)


class Job(contextlib.ExitStack):
    """Trains without Paramo if there is no `address`."""

    def __init__(self, settings, address=None, name=None):
        super().__init__()
        self.callback(check_races)  # a rank's process has no fixtures
        self.settings, self.has_paramo = settings, address is not None
        self.device = torch.empty(0, device=DEVICE.type).device
        self.is_sharded = settings.placement.startswith("fsdp")
        self.offloads = settings.placement == "fsdp-offload"
        self.dtype = getattr(torch, settings.precision)
        # For offloaded gradients, a scaler reads a download before it arrives.
        scales = self.dtype is torch.float16 and not self.offloads
        self.scaler = torch.amp.GradScaler(DEVICE.type, 2.0**10, enabled=scales)
        initial = Net().state_dict()
        self.model = self.module = model = self._build()
        self.optimizer = torch.optim.Adagrad(model.parameters(), 0.1, eps=0.1)
        if self.has_paramo:
            self._distribute(self.enter_context(paramo.connect(address)), name)
        if settings.is_meta:
            if not self.is_sharded:
                model.to(self.device)
            states.set_model_state_dict(model, initial, options=FULL)
        if settings.compiles:
            model.body.compile(backend="aot_eager")
        if not self.is_sharded and not hasattr(self.optimizer, "no_sync"):
            self.module = nn.parallel.DistributedDataParallel(model)

    def train(self, steps):
        count, optimizer = 1 + self.settings.accumulates, self.optimizer
        batches = [(x, y, self._ids(x, y)) for x in steps for y in range(count)]
        if self.has_paramo and self.settings.prefetches:
            batches = optimizer.prefetch(batches)
        for step, index, ids in batches:
            with self._accumulating(index < count - 1):
                loss = self._loss(ids) / count
                overflows = self.scaler.is_enabled() and not step
                self.scaler.scale(loss * 1e9**overflows).backward()
            if index == count - 1:
                self._step()

    def save(self, folder):
        """Returns a function that returns the state to load."""
        parts = self.model, self.optimizer
        if self.settings.checkpoints != "async":
            cpu = dataclasses.replace(FULL, cpu_offload=self._broadcasts)
            file = folder / f"full{distributed.get_rank()}"
            torch.save(states.get_state_dict(*parts, options=cpu), file)
            return lambda: torch.load(file, "cpu")

        def state():
            return dict(zip("mo", states.get_state_dict(*parts), strict=True))

        options = {"checkpoint_id": folder / "sharded"}
        options["process_group"] = distributed.new_group(backend="gloo")
        saving = dcp.async_save(state(), **options)

        def read():
            saving.result()
            dcp.load(saved := state(), **options)
            return saved.values()

        return read

    def load(self, weights, moments):
        options = states.StateDictOptions(
            full_state_dict=self.settings.checkpoints != "async",
            broadcast_from_rank0=self._broadcasts,
        )
        states.set_model_state_dict(self.model, weights, options=options)
        states.set_optimizer_state_dict(
            self.model, self.optimizer, moments, options=options
        )

    def weights(self):
        found = states.get_model_state_dict(self.model, options=FULL)
        return {key: x.to("cpu", copy=True) for key, x in found.items()}

    @property
    def _broadcasts(self):
        return self.settings.checkpoints == "broadcast"

    def _build(self):
        settings = self.settings
        has_tables = self.has_paramo and settings.placement != "replicate"
        with torch.device("meta" if settings.is_meta else "cpu"):
            model = Net(settings.recomputes)
        tables = [model.users, model.items] if has_tables else []
        if self.is_sharded:
            self._shard(model, {x.weight for x in tables})
        if settings.is_meta:  # with tables, the model moves after distribute
            is_late = self.offloads or (has_tables and not self.is_sharded)
            for module in set(model.children()) - set(tables):
                module.to_empty(device="cpu" if is_late else self.device)
                fill_with_nan(module)
        elif not self.offloads:
            model.to(self.device)
        return model

    def _shard(self, model, tables):
        options = {"mesh": distributed.init_device_mesh(DEVICE.type, (2,))}
        if self.offloads:
            options["offload_policy"] = fsdp.CPUOffloadPolicy(pin_memory=False)
        if self.settings.placement == "fsdp-policy":
            policy = fsdp.MixedPrecisionPolicy(self.dtype, torch.float32)
            options["mp_policy"] = policy
        fsdp.fully_shard(model, ignored_params=tables, **options)

    def _distribute(self, cluster, name):
        placement, options = self.settings.placement, {"name": name}
        if placement != "servers":
            options["lease"] = 60
        if self.scaler.is_enabled():
            options["scaler"] = self.scaler
        if self.settings.is_meta and placement != "replicate":
            options["table_options"] = {"init": paramo.Normal(1)}
        wrap = WRAPS.get(placement, EXTERNAL)
        self.optimizer = wrap(self.model, self.optimizer, cluster, **options)
        self.push(self.optimizer)

    def _ids(self, step, index):
        """The ranks share rows, unless that changes the norm of `external`."""
        rank = distributed.get_rank()
        random = torch.Generator().manual_seed(100 * step + 10 * index + rank)
        ids = torch.randint(ROWS, (6, 3), generator=random)
        if self.settings.clips and self.settings.placement not in WRAPS:
            ids += rank - ids % 2
        return ids.to(self.device)

    def _loss(self, ids):
        has_policy = self.settings.placement == "fsdp-policy"
        with torch.autocast(DEVICE.type, self.dtype, enabled=not has_policy):
            scores = self.module(ids)
        assert (scores.dtype, scores.device) == (self.dtype, self.device)
        return (scores.float() - 2).square().mean()

    def _accumulating(self, is_early):
        owner = self.optimizer if self.module is self.model else self.module
        if self.is_sharded or not is_early:
            return contextlib.nullcontext()
        return owner.no_sync()

    def _step(self):
        optimizer, scaler = self.optimizer, self.scaler
        if self.settings.clips or scaler.is_enabled():
            getattr(optimizer, "average_gradients", lambda: None)()
        if self.settings.clips:
            scaler.unscale_(optimizer)
            with taking_cpu_tensors(self.offloads):
                norm = nn.utils.clip_grad_norm_(self.model.parameters(), 1.0)
                assert not norm <= 1
        scaler.step(optimizer)
        scaler.update()
        optimizer.zero_grad()


def use_everything(dense, address, name):
    """Returns the calls in the default group, and the mean of the ranks."""
    model, rank = nn.Sequential(Net().users).to(DEVICE), distributed.get_rank()
    plain = torch.optim.Adagrad(model.parameters(), 0.1)
    with (
        paramo.connect(address) as cluster,
        remote.distribute(model, plain, cluster, name=name, dense=dense) as run,
    ):
        batches = [torch.arange(4)] * (4 if rank else 2)  # rank 0 borrows one
        for ids in run.batches(batches) if dense == "external" else batches[:2]:
            run.zero_grad()
            model(ids.to(DEVICE)).sum().backward()
            run.step()
        model.load_state_dict(model.state_dict())
        mean = run.mean(rank)
    return distributed.group.WORLD.calls, mean


def run_guide(code, address, folder):
    """Returns a program's output and its model's devices, if the test device
    takes the place of CUDA."""
    variables = {"PARAMO_ADDRESS": address, "WORLD_SIZE": "2"}
    variables |= {"RANK": str(distributed.get_rank()), "LOCAL_RANK": "0"}
    names = {}
    os.chdir(folder)
    with (
        mock.patch.dict(os.environ, variables),
        mock.patch.object(distributed, "init_process_group") as start,
        contextlib.redirect_stdout(io.StringIO()) as output,
    ):
        exec(code.replace("cuda", DEVICE.type), names)
    assert all(call.args == ("nccl",) for call in start.call_args_list)
    devices = {x.device.type for x in names["model"].parameters()}
    return output.getvalue(), devices


def time_waits(placement, address, name):
    """Returns the seconds that a step counts as a wait, if the device reports a
    minute for each collective."""
    with (
        mock.patch.object(torch.counting.Event, "elapsed_time") as elapsed,
        mock.patch.object(StepMeter, "count_as_wait") as count,
        Job(Settings(placement), address, name) as job,
    ):
        elapsed.return_value = 60_000
        job.train([0])
    return sum(call.args[0] for call in count.call_args_list)


def _run(job, folder):
    folder.mkdir(exist_ok=True)
    job.train(range(SAVED_STEP))
    read = job.save(folder)
    job.train([STEPS])  # the load undoes this step
    job.load(*read())
    job.train(range(SAVED_STEP, STEPS))
    return job.weights(), job.scaler.get_scale()


def run_both(settings, address, name, folder):
    """Returns the weights and the scale with Paramo, and those without."""
    warnings.filterwarnings("ignore", "clipping computes a table's norm")
    # Later jobs in this process use the same graphs, and may add to them.
    torch._dynamo.config.cache_size_limit = 256
    with Job(settings) as job:
        expected = _run(job, folder / "plain")
    with Job(settings, address, name) as job:
        found = _run(job, folder / "paramo")
        job.optimizer.publish(folder / "store")
    return found, expected
