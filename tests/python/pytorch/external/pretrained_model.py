"""Loads, trains and saves small models of Transformers, on each rank."""

import paramo
import paramo.torch as remote
import torch
import transformers as hf
from language_model import TOKENS, hasher_of
from torch import distributed, nn
from torch.distributed.checkpoint import state_dict as states
from torch.distributed.fsdp import fully_shard

BYTES_MIN = 4096  # of a table; the n-grams have more, and the tokens less


def load(folder, min_bytes=BYTES_MIN):
    with remote.building(min_bytes):
        return hf.AutoModelForCausalLM.from_pretrained(folder)


def sgd(model):
    return torch.optim.SGD(model.parameters(), 0.5)


def distribute(model, cluster, name, dense="external", **options):
    return remote.distribute(
        model, sgd(model), cluster, name=name, dense=dense, **options
    )


def train(model, optimizer, batches):
    model.train()
    for ids in batches:
        optimizer.zero_grad()
        model(ids, labels=ids).loss.backward()
        optimizer.step()


def train_rank(address, name, folder, kind):
    """Returns how often this rank has imported rows."""
    imports = []
    import_parts = paramo._core.import_parts

    def count(*arguments):
        imports.append(import_parts(*arguments))

    paramo._core.import_parts = count
    model = load(folder / "base")
    if kind == "fsdp":
        mesh = distributed.init_device_mesh("cpu", (2,))
        table = {hasher_of(model).ngram_embedding.weight}
        for module in *model.model.layers, model:
            fully_shard(module, mesh=mesh, ignored_params=table)
    with (
        paramo.connect(address) as cluster,
        distribute(model, cluster, name, lease=60) as optimizer,
    ):
        wrapped = model
        if kind == "ddp":
            wrapped = nn.parallel.DistributedDataParallel(
                model, find_unused_parameters=True
            )
        train(wrapped, optimizer, TOKENS[:2, distributed.get_rank()])
        if kind == "fsdp" or distributed.get_rank() == 0:
            model.save_pretrained(folder / kind)
        # A Trainer gathers the state in this way.
        options = states.StateDictOptions(
            full_state_dict=True, cpu_offload=True
        )
        state = states.get_model_state_dict(model, options=options)
        model.save_pretrained(folder / f"{kind}-state", state_dict=state)
    paramo._core.import_parts = import_parts
    return len(imports)
