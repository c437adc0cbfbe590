"""Trains a tiny language model with an n-gram table on two ranks."""

import contextlib
import functools
import gc
import os

import paramo
import paramo.torch as remote
import pytest
import torch
import torch.distributed.checkpoint as dcp
import transformers as hf
from torch import distributed, nn
from torch.distributed.checkpoint import state_dict as states
from torch.distributed.fsdp import fully_shard
from torch.distributed.tensor import DTensor

Model, Trainer = hf.Qwen4ExpForCausalLM, hf.Trainer  # imported on first use
gc.freeze()  # or Accelerate's collections would copy all memory in each fork

TABLE = "model.layers.0.ple.ple_embedding.ngram_embedding"
VOCABULARY = 8
# [step, rank, sequence, position]
TOKENS = torch.randint(
    2, VOCABULARY, (4, 2, 2, 8), generator=torch.Generator().manual_seed(0)
)
SAVED_STEP = 2
# A large epsilon keeps the rounding errors of tiny gradients small.
RULE = paramo.RowwiseAdagrad(lr=0.05, eps=1e-3)


def configure(rows_per_head):
    return hf.Qwen4ExpTextConfig(
        vocab_size=VOCABULARY,
        hidden_size=16,
        num_hidden_layers=2,
        layer_types=["linear_attention", "indexed_attention"],
        num_attention_heads=1,
        num_key_value_heads=1,
        head_dim=8,
        indexer_n_heads=1,
        indexer_kv_heads=1,
        indexer_head_dim=8,
        indexer_budget=16,
        indexer_compress_ratio=2,
        linear_key_head_dim=8,
        linear_value_head_dim=8,
        linear_num_key_heads=1,
        linear_num_value_heads=1,
        moe_intermediate_size=8,
        shared_expert_intermediate_size=8,
        num_experts=2,
        num_experts_per_tok=2,
        hc_count=2,
        hc_lowrank=4,
        ple_layer_ids=[1],
        ple_embed_dim=64,
        ngram_vocab_size_base=rows_per_head,
        split_ngram_parts=4,
        eos_token_id=1,
        initializer_range=0.2,
        use_cache=False,
    )


def build(rows_per_head, dtype, seed=0):
    config = configure(rows_per_head)
    torch.manual_seed(seed)
    with remote.building(min_bytes=1024):  # leaves out the tokens' embedding
        model = Model(config)
    # The loss does not reach the indexer, which DDP would wait for.
    model.model.layers[1].self_attn.indexer.requires_grad_(False)
    return model.to(getattr(torch, dtype))


def hasher_of(model):
    return model.model.layers[0].ple.ple_embedding


def adamw(parameters):
    plain = torch.optim.AdamW(parameters, 0.01, eps=1e-3)
    return plain, hf.get_linear_schedule_with_warmup(plain, 0, len(TOKENS))


def generate(model):
    """Returns the tokens and the logits of a generation with a cache."""
    prompts = TOKENS[0, 0]
    result = model.generate(
        prompts,
        attention_mask=torch.ones_like(prompts),
        pad_token_id=1,
        min_new_tokens=4,
        max_new_tokens=4,
        use_cache=True,
        output_logits=True,
        return_dict_in_generate=True,
    )
    return result.sequences, result.logits


class ReachableRows(nn.Module):
    """A plain embedding with only the rows of the sorted `keys`. Like a table,
    it keeps them in float32."""

    def __init__(self, keys, rows, dtype):
        super().__init__()
        self._keys, self._dtype = keys, dtype
        self.weight = nn.Parameter(rows.clone())

    def forward(self, ids):
        places = torch.searchsorted(self._keys, ids.contiguous())
        assert self._keys[places].equal(ids)
        return self.weight[places].to(self._dtype)


def reachable_keys(model):
    """Returns the sorted keys of all n-grams of the vocabulary."""
    found = []
    trigrams = torch.cartesian_prod(*[torch.arange(VOCABULARY)] * 3)
    table = model.get_submodule(TABLE)
    with (
        table.register_forward_pre_hook(lambda _, ids: found.append(*ids)),
        torch.no_grad(),
    ):
        hasher_of(model)(trigrams, None)
    return found[0].unique()


def train_plain(model, keys, rows, max_norm):
    """Trains without Paramo and without a wrapper, from these rows."""
    table = ReachableRows(keys, rows, model.dtype)
    hasher_of(model).ngram_embedding = table
    trained = [x for x in model.parameters() if x.requires_grad]
    optimizer, scheduler = adamw(x for x in trained if x is not table.weight)
    squares = torch.zeros(len(keys), 1)
    for step, ids in enumerate(TOKENS[:, distributed.get_rank()]):
        model.zero_grad()
        model(ids, labels=ids).loss.backward()
        for parameter in trained:
            distributed.all_reduce(parameter.grad.div_(2))
        nn.utils.clip_grad_norm_(trained, max_norm)
        grad, rate = table.weight.grad, RULE.lr * (1 - step / len(TOKENS))
        squares += grad.square().mean(1, keepdim=True)
        table.weight.data -= rate * grad / (squares.sqrt() + RULE.eps)
        optimizer.step()
        scheduler.step()


def train_in_loop(model, start, case, folder, resumes):
    """Saves a distributed checkpoint halfway, or resumes from it."""
    model.activation_checkpointing_enable({"use_reentrant": case.is_reentrant})
    if case.stack == "fsdp":
        mesh = distributed.init_device_mesh("cpu", (2,))
        table = {model.get_submodule(TABLE).weight}
        for module in *model.model.layers, model:
            fully_shard(module, mesh=mesh, ignored_params=table)
    optimizer, scheduler = start(model)
    wrapped = model
    if case.stack == "ddp":
        wrapped = nn.parallel.DistributedDataParallel(model)

    def state():
        parts = states.get_state_dict(model, optimizer)
        return dict(zip(("model", "optimizer"), parts, strict=True))

    path = folder / f"checkpoint-{SAVED_STEP}"
    if resumes:
        dcp.load(saved := state(), checkpoint_id=path)
        states.set_state_dict(
            model,
            optimizer,
            model_state_dict=saved["model"],
            optim_state_dict=saved["optimizer"],
        )
        assert optimizer.steps == SAVED_STEP
    batches = TOKENS[optimizer.steps :, distributed.get_rank()].unbind()
    lookups = functools.partial(hasher_of(model), cache=None)
    for ids in optimizer.prefetch(batches, lookups=lookups):
        optimizer.zero_grad()
        wrapped(ids, labels=ids).loss.backward()
        nn.utils.clip_grad_norm_(model.parameters(), case.max_norm)
        optimizer.step()
        scheduler.step()
        if optimizer.steps == SAVED_STEP:
            dcp.save(state(), checkpoint_id=path)


def train_with_trainer(model, start, case, folder, resumes):
    rank = str(distributed.get_rank())
    os.environ.update(
        dict.fromkeys(["RANK", "LOCAL_RANK"], rank),
        **dict.fromkeys(["WORLD_SIZE", "LOCAL_WORLD_SIZE"], "2"),
        MASTER_ADDR="127.0.0.1",
        MASTER_PORT="0",
    )
    arguments = hf.TrainingArguments(
        folder,
        per_device_train_batch_size=TOKENS.shape[2],
        num_train_epochs=1,
        save_steps=SAVED_STEP,
        train_sampling_strategy="sequential",
        max_grad_norm=case.max_norm,
        activation_checkpointing=True,
        activation_checkpointing_kwargs={"use_reentrant": case.is_reentrant},
        use_cpu=True,
        disable_tqdm=True,
    )
    data = [{"input_ids": x, "labels": x} for x in TOKENS.flatten(0, 2)]
    trainer = Trainer(
        model, arguments, train_dataset=data, optimizers=start(model)
    )
    path = str(folder / f"checkpoint-{SAVED_STEP}")
    trainer.train(resume_from_checkpoint=resumes and path)


class Training(contextlib.ExitStack):
    """One start of the program, which trains to the last step.

    Attributes:
        keys, first_rows: the reachable rows, as `distribute` has left them.
    """

    def __init__(self, case, address, name, folder):
        super().__init__()
        self._case, self._name, self._folder = case, name, folder
        self._cluster = self.enter_context(paramo.connect(address))

    def train(self, resumes):
        """A resume begins with other dense layers than the first start."""
        case = self._case
        self._model = build(case.rows_per_head, case.dtype, seed=int(resumes))
        train = train_with_trainer if case.stack == "trainer" else train_in_loop
        train(self._model, self._start, case, self._folder, resumes)

    def weights(self):
        dense = {
            name: x.full_tensor() if isinstance(x, DTensor) else x
            for name, x in self._model.named_parameters()
        }
        return dense | {f"{TABLE}.weight": self._rows()}

    def _start(self, model):
        plain, scheduler = adamw(model.parameters())
        store = self._folder / "store" if self._case.has_snapshots else None
        self.optimizer = remote.distribute(
            model,
            plain,
            self._cluster,
            name=self._name,
            dense="external",
            existing="resume",
            table_options={"rule": RULE, "snapshots": store},
            scheduler=scheduler,
            lease=60,
        )
        self.push(self.optimizer)
        self.keys = reachable_keys(model)
        self.first_rows = self._rows()
        return self.optimizer, scheduler

    def _rows(self):
        table = self._cluster.table(f"{self._name}.rows.{TABLE}")
        return torch.from_numpy(table.pull(self.keys.numpy()))


def shard_the_table():
    model = build(10**7, "float32")
    mesh = distributed.init_device_mesh("cpu", (2,))
    with pytest.raises(paramo.InvalidArgument) as caught:
        fully_shard(model.model.layers[0], mesh=mesh)
    return str(caught.value)


def compare_with_plain(case, address, name, folder):
    """Trains, trains the second half again, and generates from the result."""
    plain = build(case.rows_per_head, case.dtype)
    with Training(case, address, name, folder) as first:
        first.train(resumes=False)
        train_plain(plain, first.keys, first.first_rows, case.max_norm)
        expected = dict(plain.named_parameters())
        torch.testing.assert_close(first.weights(), expected)
    versions = str(folder / "versions")
    with Training(case, address, name, folder) as second:
        second.train(resumes=True)
        torch.testing.assert_close(second.weights(), expected)
        version = second.optimizer.publish(versions).result()
    if distributed.get_rank():
        return
    source = {"version": version, "store": versions}
    if case.stack == "trainer":
        source = {"checkpoint": folder / f"checkpoint-{len(TOKENS)}"}
    served = build(case.rows_per_head, case.dtype, seed=2)
    with remote.attach(served, name, **source) as attached, attached.pin():
        torch.testing.assert_close(generate(served), generate(plain.eval()))
