"""Scaled, per-layer and shared embeddings equal those of plain Transformers."""

import copy

import paramo
import pytest
from support.rank_pool import RankPool

torch = pytest.importorskip("torch")
hf = pytest.importorskip("transformers", minversion="5.27")

import paramo.torch as remote  # noqa: E402
from language_model import TOKENS  # noqa: E402
from paramo.torch.table.initial.built import has_values  # noqa: E402
from safetensors.torch import load_file, save_file  # noqa: E402
from small_models import (  # noqa: E402
    BYTES_MIN,
    MODELS,
    VOCABULARY,
    create,
    distribute,
    load,
    loss_of,
    resume_with_other_seeds,
    sgd,
    train,
    train_rank,
)

pytestmark = pytest.mark.filterwarnings(
    "ignore", "error::paramo.torch.DifferenceWarning"
)
BATCHES = TOKENS.flatten(1, 2)  # those of both ranks
close = torch.testing.assert_close


@pytest.fixture(scope="module")
def ranks(tmp_path_factory):
    pool = RankPool(tmp_path_factory.mktemp("ranks"), "small_models")
    yield pool
    pool.close()


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


def tensors_in(folder):
    return load_file(folder / "model.safetensors")


def table_weight(kind, model):
    return model.get_submodule(MODELS[kind][2][0]).weight


@pytest.mark.parametrize("kind", MODELS)
def test_two_workers_load_train_save_and_load_again(
    ranks, address, name, tmp_path, kind
):
    plain = load(kind, create(kind, tmp_path / "base"), is_built=False)
    train(kind, plain, sgd(plain), BATCHES)
    plain.save_pretrained(tmp_path / "plain")
    tables = ranks.run(2, train_rank, kind, address, name, tmp_path)
    assert tables == [MODELS[kind][2]] * 2
    close(tensors_in(tmp_path / "saved-1"), tensors_in(tmp_path / "plain"))
    loaded = MODELS[kind][0].from_pretrained(tmp_path / "saved-1")
    close(*(loss_of(kind, x.eval(), BATCHES[0]) for x in (loaded, plain)))


@pytest.mark.parametrize("dense", ["external", "allreduce", "servers"])
def test_two_workers_take_the_seed_of_their_checkpoint(
    ranks, address, name, tmp_path, dense
):
    arguments = address, name, str(tmp_path), dense
    first, second = ranks.run(2, resume_with_other_seeds, *arguments)
    assert first == second == [first[0]] * 2


@pytest.mark.parametrize("kind", ["gemma3", "gemma4", "t5"])
def test_it_is_streamed_prefetched_and_attached(client, name, tmp_path, kind):
    model = load(kind, create(kind, tmp_path))
    assert not has_values(table_weight(kind, model))
    plain = load(kind, tmp_path, is_built=False)
    train(kind, plain, sgd(plain), BATCHES)
    with distribute(kind, model, client, name, dense="servers") as optimizer:
        train(kind, model, optimizer, optimizer.prefetch(BATCHES))
    with remote.building(BYTES_MIN):
        served = MODELS[kind][0](MODELS[kind][1])
    assert not has_values(table_weight(kind, served))
    with remote.attach(served, name, client):
        close(*(loss_of(kind, x.eval(), BATCHES[0]) for x in (served, plain)))


@pytest.mark.parametrize("case", ["other name", "twice", "different"])
def test_a_checkpoint_may_name_any_of_the_shared_weights(
    client, name, tmp_path, case
):
    tensors = tensors_in(create("t5", tmp_path))
    rows = tensors["shared.weight"] + (case == "different")
    tensors["encoder.embed_tokens.weight"] = rows
    if case == "other name":
        del tensors["shared.weight"]
    save_file(tensors, tmp_path / "model.safetensors", {"format": "pt"})
    model, plain = load("t5", tmp_path), load("t5", tmp_path, is_built=False)
    with distribute("t5", model, client, name):
        close(model.state_dict(), plain.state_dict())


@pytest.mark.parametrize("is_table", [True, False])
@pytest.mark.parametrize(
    ("kind", "sizes"),
    [
        ("gemma3", [190]),
        ("gemma3", [230, 210]),
        ("gemma4", [210]),
        ("t5", [210]),
    ],
)
def test_pretrained_rows_are_resized_in_their_files(
    client, name, tmp_path, kind, sizes, is_table
):
    model = load(kind, create(kind, tmp_path / "base"))
    plain = load(kind, tmp_path / "base", is_built=False)
    for size in sizes:
        for each in model, plain:
            each.resize_token_embeddings(size, pad_to_multiple_of=4)
    assert not has_values(table_weight(kind, model))
    plain.save_pretrained(tmp_path / "plain")
    options = {} if is_table else {"tables": [], "dense": "servers"}
    with distribute(kind, model, client, name, **options):
        model.save_pretrained(tmp_path / "saved")
        assert model.state_dict().keys() == plain.state_dict().keys()
    # Transformers adds noise of 3e-5 deviations to the mean of the old rows.
    saved = (tensors_in(tmp_path / x) for x in ("saved", "plain"))
    close(*saved, atol=3e-4, rtol=0)
    assert model.config.to_dict() == plain.config.to_dict()


def test_added_rows_may_have_the_models_initialization(client, name, tmp_path):
    old = tensors_in(create("gemma4", tmp_path))
    with remote.building(BYTES_MIN):
        model = hf.Gemma4ForCausalLM.from_pretrained(tmp_path)
        model.resize_token_embeddings(2 * VOCABULARY, mean_resizing=False)
    with distribute("gemma4", model, client, name):
        for path in "model.embed_tokens", "model.embed_tokens_per_layer":
            kept, added = model.state_dict()[f"{path}.weight"].split(VOCABULARY)
            assert kept.equal(old[f"{path}.weight"])
            assert 0.18 < added.std() < 0.22
        with pytest.raises(paramo.InvalidArgument, match="before distribute"):
            model.resize_token_embeddings(3 * VOCABULARY)


def test_a_trained_model_grows_as_the_refusal_says(client, name, tmp_path):
    model = load("gemma3", create("gemma3", tmp_path / "base"))
    with distribute("gemma3", model, client, name) as optimizer:
        train("gemma3", model, optimizer, BATCHES[:1])
    model.save_pretrained(tmp_path / "saved")
    model = load("gemma3", tmp_path / "saved")
    model.resize_token_embeddings(VOCABULARY + 8)
    with pytest.raises(paramo.InvalidArgument, match="call save_pretrained"):
        distribute("gemma3", model, client, name, existing="resume")
    with distribute("gemma3", model, client, name, existing="reset"):
        state = model.state_dict()
    for key, trained in tensors_in(tmp_path / "saved").items():
        assert state[key][: len(trained)].equal(trained)


def pegasus(folder):
    sizes = {"layers": 1, "attention_heads": 2, "ffn_dim": 8}
    sizes = {f"{x}coder_{k}": n for x in ("en", "de") for k, n in sizes.items()}
    config = hf.PegasusConfig(vocab_size=VOCABULARY, d_model=8, **sizes)
    hf.PegasusForConditionalGeneration(config).save_pretrained(folder)
    return hf.PegasusForConditionalGeneration


def bert(folder):
    """The flag also ties the bias of its output layer."""
    config = hf.BertConfig(
        vocab_size=VOCABULARY,
        hidden_size=12,
        num_hidden_layers=1,
        intermediate_size=8,
    )
    hf.BertForMaskedLM(config).save_pretrained(folder)
    return hf.BertForMaskedLM


@pytest.mark.parametrize("size", [VOCABULARY, VOCABULARY + 8])
@pytest.mark.parametrize("save", [pegasus, bert])
def test_an_untied_model_is_saved_with_its_other_ties(
    client, name, tmp_path, save, size
):
    kind = save(tmp_path / "base")
    with remote.building(BYTES_MIN):
        model = kind.from_pretrained(tmp_path / "base")
    head = model.get_output_embeddings()
    head.weight = torch.nn.Parameter(head.weight.detach().clone())
    model.config.tie_word_embeddings = False
    if size != VOCABULARY:  # the modules of Pegasus then become one
        model.resize_token_embeddings(size)
    options = {"dense": "external", "tables": model.get_input_embeddings()}
    arguments = hf.TrainingArguments(tmp_path, max_steps=1, use_cpu=True)
    data = [{"input_ids": x, "labels": x} for x in BATCHES[0]]
    with remote.distribute(
        model, sgd(model), client, name=name, **options
    ) as x:
        hf.Trainer(
            model, arguments, train_dataset=data, optimizers=(x, None)
        ).train()
        model.save_pretrained(tmp_path / "saved")
        state = model.state_dict()
        model.save_pretrained(tmp_path / "given", state_dict=state)
        for folder in "saved", "given", "checkpoint-1":
            close(kind.from_pretrained(tmp_path / folder).state_dict(), state)
        model.load_state_dict(tensors_in(tmp_path / "checkpoint-1"))


def test_a_load_unfreezes_a_streamed_embedding_like_any_other(tmp_path):
    kind = pegasus(tmp_path)
    with remote.building(BYTES_MIN):
        model = kind.from_pretrained(tmp_path)
    assert not has_values(model.model.encoder.embed_positions.weight)
    own, plain = (
        {key: x.requires_grad for key, x in each.named_parameters()}
        for each in (model, kind.from_pretrained(tmp_path))
    )
    assert own == plain


def test_a_new_model_of_any_size_is_resized(client, name):
    config = copy.deepcopy(MODELS["t5"][1])
    config.vocab_size = 10**11
    with remote.building():
        model = hf.T5Model(config)
    model.resize_token_embeddings(10**11 + 500)
    with distribute("t5", model, client, name):
        added = model.decoder.embed_tokens(10**11 + torch.arange(500))
        assert 0.9 < added.std() < 1.1


def test_device_map_places_the_unallocated_weights(tmp_path):
    """The meta device stands for a GPU."""
    options = {"device_map": "meta", "use_kernels": False}
    model = load("t5", create("t5", tmp_path), **options)
    assert {x.device.type for x in model.parameters()} == {"meta"}
    with pytest.raises(paramo.InvalidArgument, match="name one device"):
        load("t5", tmp_path, device_map={"": "cpu", "decoder.block": "disk"})


@pytest.mark.parametrize("has_snapshots", [False, True])
def test_a_trainer_resumes_a_shared_table(
    client, name, tmp_path, has_snapshots
):
    def fit(model, optimizer, folder, resumes=None):
        arguments = hf.TrainingArguments(
            folder,
            max_steps=4,
            per_device_train_batch_size=4,
            save_steps=2,
            use_cpu=True,
        )
        data = [{"input_ids": x, "labels": x} for x in BATCHES.flatten(0, 1)]
        optimizers = optimizer, hf.get_constant_schedule(optimizer)
        hf.Trainer(
            model, arguments, train_dataset=data, optimizers=optimizers
        ).train(resumes)
        return loss_of(kind, model.eval(), BATCHES[0])

    kind, own = "t5-untied", tmp_path / "own"
    plain = load(kind, create(kind, tmp_path / "base"), is_built=False)
    expected = fit(plain, sgd(plain), tmp_path)
    options = {"snapshots": tmp_path / "store"} if has_snapshots else {}
    for resumes in None, str(own / "checkpoint-2"):
        model = load(kind, tmp_path / "base")
        with distribute(
            kind, model, client, name, existing="reset", table_options=options
        ) as optimizer:
            close(fit(model, optimizer, own, resumes), expected)


def test_a_trainer_without_the_optimizer_is_refused(client, name, tmp_path):
    model = load("gemma3", create("gemma3", tmp_path))
    arguments = hf.TrainingArguments(tmp_path, max_steps=1, use_cpu=True)
    data = [{"input_ids": x, "labels": x} for x in BATCHES[0]]
    refused = pytest.raises(paramo.InvalidArgument, match="Trainer that opti")
    with distribute("gemma3", model, client, name), refused:
        hf.Trainer(model, arguments, train_dataset=data).train()
