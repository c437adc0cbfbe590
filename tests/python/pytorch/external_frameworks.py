"""Trains two epochs under each framework's own DDP and its own checkpoints.

With `kills`, the last rank dies in the second epoch. Otherwise the framework
resumes from the checkpoint of the first.
"""

import os

import accelerate
import paramo.torch as remote
import pytorch_lightning as lightning
import torch
import transformers
from external_model import (
    BATCH,
    EXAMPLES,
    STEPS,
    Net,
    is_last_rank,
    loss_of,
    plain_optimizer,
)
from support.rank_pool import die
from torch import distributed
from torch.utils.data import DataLoader

Trainer = transformers.Trainer  # that package imports on first use
KILL_STEP = len(STEPS) + 2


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
    options = {"name": name, "run": "a", "lease": 0.5, "scheduler": scheduler}
    optimizer = remote.distribute(model, plain, dense="external", **options)
    plain.register_step_post_hook(check)
    return optimizer, scheduler


def with_accelerate(address, name, folder, kills):
    loader = DataLoader(EXAMPLES, as_under_torchrun(address))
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
        max_grad_norm=1e9,
        use_cpu=True,
        disable_tqdm=True,
    )
    optimizer, scheduler = distribute(model := Scored(), name, kills)
    data = [{"ids": ids} for ids in EXAMPLES]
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
    sampler = torch.utils.data.DistributedSampler(EXAMPLES, shuffle=False)
    trainer = lightning.Trainer(
        max_epochs=2,
        accelerator="cpu",
        devices=size,
        strategy="ddp",
        logger=False,
        enable_progress_bar=False,
        callbacks=[lightning.callbacks.ModelCheckpoint(folder, "saved")],
    )
    loader = DataLoader(EXAMPLES, batch, sampler=sampler)
    path = None if kills else folder / "saved.ckpt"
    trainer.fit(Module(name, kills), loader, ckpt_path=path)
