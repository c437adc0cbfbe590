"""Prefetching a language model's n-gram rows, also under the `Trainer`."""

import functools

import pytest

import paramo

torch = pytest.importorskip("torch")
hf = pytest.importorskip("transformers", minversion="5.27")

from support.lookup_models import count_waits, weights_of  # noqa: E402
from torch import nn  # noqa: E402

import paramo.torch as remote  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore:(?!prefetch)")

TOKENS = torch.randint(
    2, 16, (16, 6), generator=torch.Generator().manual_seed(0)
)
EOS = 1


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


def qwen(layers):
    """Each layer has a table, and is recomputed in the backward pass."""
    torch.manual_seed(0)
    config = hf.Qwen4ExpTextConfig(
        vocab_size=16,
        hidden_size=8,
        num_hidden_layers=layers,
        layer_types=["linear_attention"] * layers,
        head_dim=8,
        linear_key_head_dim=4,
        linear_value_head_dim=4,
        linear_num_key_heads=1,
        linear_num_value_heads=1,
        moe_intermediate_size=8,
        shared_expert_intermediate_size=4,
        num_experts=1,
        num_experts_per_tok=1,
        hc_count=2,
        hc_lowrank=2,
        ple_layer_ids=list(range(1, layers + 1)),
        ple_embed_dim=32,
        ngram_vocab_size_base=50,
        eos_token_id=EOS,
        initializer_range=0.2,
        use_cache=False,
    )
    model = hf.Qwen4ExpForCausalLM(config)
    model.activation_checkpointing_enable()
    return model


def distribute(model, client, name, existing="reset"):
    return remote.distribute(
        model,
        torch.optim.SGD(model.parameters(), 0.1),
        client,
        name=name,
        dense="external",
        tables=["*ngram_embedding"],
        existing=existing,
    )


def count_pulls(client, name, build, compute, data, lookups):
    """Returns those of each batch, without and with prefetch, which must give
    the same weights. The functions take the model and a batch."""
    waits, counts, weights = count_waits(client), [], []
    for prefetches in (False, True):
        model = build()
        counts.append([])
        with distribute(model, client, name) as optimizer:
            own = functools.partial(lookups, model)
            ahead = optimizer.prefetch(data, lookups=own)
            for batch in ahead if prefetches else data:
                before = waits()
                compute(model, batch).backward()
                counts[-1].append(waits() - before)
                optimizer.step()
                optimizer.zero_grad()
            weights.append(weights_of(model))
    torch.testing.assert_close(*weights, rtol=0, atol=0)
    return counts


def test_padded_batches_of_two_tables_in_bf16(client, name):
    mask = torch.tensor([[1, 1, 1, 1, 0, 0]])

    def compute(model, ids):
        return model(ids, attention_mask=mask, labels=ids).loss

    def lookups(model, ids):
        for layer in model.model.layers:
            layer.ple.ple_embedding(ids.masked_fill(mask == 0, EOS), None)

    assert count_pulls(
        client,
        name,
        lambda: qwen(layers=2).bfloat16(),
        compute,
        list(TOKENS[:3, None]),
        lookups,
    ) == [[2, 2, 2], [2, 0, 0]]


def test_packed_sequences(client, name):
    """The rest of the model needs a GPU's kernel for them."""

    def compute(module, ids):
        return module(ids, None, seq_idx=ids.cumsum(1) // 20).sin().sum()

    assert count_pulls(
        client,
        name,
        lambda: qwen(layers=1).model.layers[0].ple.ple_embedding,
        compute,
        list(TOKENS[:3, None]),
        compute,
    ) == [[1, 1, 1], [1, 0, 0]]


def test_the_whole_model_is_refused_at_its_first_dense_layer(client, name):
    model = qwen(layers=1)
    with distribute(model, client, name) as optimizer:
        for ids in optimizer.prefetch(list(TOKENS[:2, None]), lookups=model):
            model(ids, labels=ids).loss.backward()
            with pytest.raises(paramo.InvalidArgument, match="the submodule"):
                optimizer.step()
            break


class Bigrams(nn.Module):
    def __init__(self, hashes):
        super().__init__()
        torch.manual_seed(0)
        self.ngram_embedding = nn.Embedding(31, 4)
        self.top = nn.Linear(4, 16)
        self.hashes = hashes

    def forward(self, input_ids, labels):
        keys = input_ids
        if self.hashes:
            keys = (16 * keys.roll(1, 1) + keys) % 31
        logits = self.top(nn.functional.dropout(self.ngram_embedding(keys)))
        return {"loss": nn.functional.cross_entropy(logits.mT, labels)}


def fit(model, optimizer, folder, prefetch=lambda x: x, waits=int, resume=None):
    """Trains two epochs of four steps, each of two batches. Returns the
    weights, and the number of pulls that each step has waited for."""
    counts = {}

    class Trainer(hf.Trainer):
        def get_train_dataloader(self):
            return prefetch(super().get_train_dataloader())

        def get_resumed_dataloader(self, loader, count):
            return prefetch(super().get_resumed_dataloader(loader, count))

        def training_step(self, *arguments):
            before, step = waits(), self.state.global_step
            loss = super().training_step(*arguments)
            counts[step] = counts.get(step, 0) + waits() - before
            return loss

    arguments = hf.TrainingArguments(
        folder,
        num_train_epochs=2,
        per_device_train_batch_size=2,
        gradient_accumulation_steps=2,
        save_steps=5,
        use_cpu=True,
        disable_tqdm=True,
    )
    data = [{"input_ids": ids, "labels": ids} for ids in TOKENS]
    Trainer(
        model, arguments, train_dataset=data, optimizers=(optimizer, None)
    ).train(resume)
    return weights_of(model), list(counts.values())


@pytest.mark.parametrize("hashes", [False, True])
def test_the_trainer_accumulates_and_resumes(client, name, tmp_path, hashes):
    """An epoch's first step pulls, as does the step after a checkpoint."""
    model, waits = Bigrams(hashes), count_waits(client)
    plain = torch.optim.SGD(model.parameters(), 0.1)
    expected, _ = fit(model, plain, tmp_path / "plain")
    for existing, resume, pulls in [
        ("reset", None, [2, 0, 0, 0, 2, 2, 0, 0]),
        ("resume", str(tmp_path / "checkpoint-5"), [2, 0, 0]),
    ]:
        model = Bigrams(hashes)
        lookups = (lambda batch, m=model: m(**batch)) if hashes else None
        with distribute(model, client, name, existing) as optimizer:
            prefetch = functools.partial(optimizer.prefetch, lookups=lookups)
            found, counts = fit(
                model, optimizer, tmp_path, prefetch, waits, resume
            )
        torch.testing.assert_close(found, expected)
        assert counts == pulls
