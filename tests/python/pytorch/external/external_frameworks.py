"""Trains two epochs under each framework's own DDP and its own checkpoints.

With `kills`, the last rank dies in the second epoch. Otherwise the framework
resumes from the checkpoint of the first.
"""

import gc
import os

import accelerate
import paramo.torch as remote
import pytorch_lightning as lightning
import torch
import transformers
from external_model import (
    BATCH,
    EPOCH,
    EPOCH_STEPS,
    Net,
    Stack,
    is_last_rank,
    lease_of,
    loss_of,
    plain_optimizer,
)
from support.rank_pool import die
from torch import distributed
from torch.utils.data import DataLoader

Trainer = transformers.Trainer  # that package imports on first use
KILL_STEP = len(EPOCH_STEPS) + 2
gc.freeze()  # or Accelerate's collections would copy all memory in each fork


class Scored(Net):
    def forward(self, ids):
        return {"loss": loss_of(super().forward(ids=ids))}


def as_under_torchrun(address):
    """Returns the batch size of one rank."""
    rank, size = str(distributed.get_rank()), distributed.get_world_size()
    os.environ.update(
        dict.fromkeys(["RANK", "LOCAL_RANK"], rank),
        **dict.fromkeys(["WORLD_SIZE", "LOCAL_WORLD_SIZE"], str(size)),
        GROUP_RANK="0",
        TORCHELASTIC_RUN_ID="test",
        MASTER_ADDR="127.0.0.1",
        MASTER_PORT="0",
        PARAMO_ADDRESS=address,
    )
    return BATCH // size


def distribute(model, name, kills):
    def check(*_):
        if kills and optimizer.steps == KILL_STEP and is_last_rank():
            die()

    plain, scheduler = plain_optimizer(model)
    options = {"name": name, "run": "a", "scheduler": scheduler}
    options |= {"lease": lease_of(kills)}
    optimizer = remote.distribute(model, plain, dense="external", **options)
    plain.register_step_post_hook(check)
    return optimizer, scheduler


def with_accelerate(address, name, folder, kills):
    loader = DataLoader(EPOCH, as_under_torchrun(address))
    accelerator, model = accelerate.Accelerator(cpu=True), Scored()
    run, scheduler = distribute(model, name, kills)
    with run:
        model, optimizer, loader = accelerator.prepare(model, run, loader)
        assert isinstance(model, torch.nn.parallel.DistributedDataParallel)
        if not kills:
            accelerator.load_state(folder)
        for epoch in range(run.steps // len(loader), 2):
            for ids in loader:
                optimizer.zero_grad()
                accelerator.backward(model(ids)["loss"])
                optimizer.step()
                scheduler.step()
            if not epoch:
                accelerator.save_state(folder)


def with_transformers(address, name, folder, kills):
    arguments = transformers.TrainingArguments(
        folder,
        per_device_train_batch_size=as_under_torchrun(address),
        num_train_epochs=2,
        save_strategy="epoch",
        train_sampling_strategy="sequential",
        max_grad_norm=0.05,
        use_cpu=True,
        disable_tqdm=True,
    )
    optimizer, scheduler = distribute(model := Scored(), name, kills)
    data = [{"ids": ids} for ids in EPOCH]
    trainer = Trainer(
        model, arguments, train_dataset=data, optimizers=(optimizer, scheduler)
    )
    with optimizer:
        trainer.train(resume_from_checkpoint=not kills)
        kind = torch.nn.parallel.DistributedDataParallel
        assert isinstance(trainer.model_wrapped, kind)


class Module(lightning.LightningModule):
    def __init__(self, name, kills):
        super().__init__()
        net, self._options = Net(), (name, kills)
        self.items, self.body, self.head = net.items, net.body, net.head
        self.is_tied = True

    def setup(self, stage):
        self.run, self.schedule = distribute(self, *self._options)

    def training_step(self, ids):
        return loss_of(Net.forward(self, ids=ids))

    def configure_optimizers(self):
        return [self.run], [{"scheduler": self.schedule, "interval": "step"}]

    def teardown(self, stage):
        self.run.close()


def with_lightning(address, name, folder, kills):
    batch, size = as_under_torchrun(address), distributed.get_world_size()
    sampler = torch.utils.data.DistributedSampler(EPOCH, shuffle=False)
    trainer = lightning.Trainer(
        max_epochs=2,
        accelerator="cpu",
        devices=size,
        strategy="ddp",
        logger=False,
        enable_progress_bar=False,
        enable_model_summary=False,
        callbacks=[lightning.callbacks.ModelCheckpoint(folder, "saved")],
    )
    loader = DataLoader(EPOCH, batch, sampler=sampler)
    path = None if kills else folder / "saved.ckpt"
    trainer.fit(Module(name, kills), loader, ckpt_path=path)


def torchrec_optimizer(model):
    """Warms up all rates, and clips the dense gradients."""
    from torchrec.optim import clipping, keyed, warmup  # it may be absent

    def keyed_by(kind, parameters):
        return keyed.KeyedOptimizerWrapper(parameters, lambda x: kind(x, 0.05))

    dense = dict(model.named_parameters())
    table = keyed_by(torch.optim.SGD, {"items": dense.pop("items.weight")})
    norm = clipping.GradientClipping.NORM
    clipped = clipping.GradientClippingOptimizer(
        keyed_by(torch.optim.RMSprop, dense),
        norm,
        0.5,
        enable_global_grad_clip=True,
        param_to_pgs={
            x: [distributed.group.WORLD]
            for x in dense.values()
            if isinstance(x, distributed.tensor.DTensor)
        },
    )
    stages = [warmup.WarmupStage(warmup.WarmupPolicy.LINEAR, 20, 0.1)]
    both = keyed.CombinedOptimizer([table, clipped])
    return warmup.WarmupOptimizer(both, stages, lr=0.01), None


def with_torchrec(address, name, folder, kills):
    """Its optimizers are around FSDP2's parameters, and then around DDP's."""
    kind, make = "fsdp" if kills else "ddp", torchrec_optimizer
    options = {"run": "a", "lease": lease_of(kills)}
    with Stack(kind, address, name, make, **options) as run:
        optimizer = run.optimizer
        run.save(folder / "start") if kills else run.load(folder / "saved")
        for ids in (EPOCH_STEPS * 2)[optimizer.steps :]:
            if kills and optimizer.steps == KILL_STEP and is_last_rank():
                die()
            run.step(run.own(ids))
            if optimizer.steps == 3:
                run.save(folder / "saved")


def plain_torchrec():
    optimizer, _ = torchrec_optimizer(model := Net())
    for ids in EPOCH_STEPS * 2:
        optimizer.zero_grad()
        loss_of(model(ids=ids)).backward()
        optimizer.step()
    return model.state_dict()
