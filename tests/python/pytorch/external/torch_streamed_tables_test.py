"""Transformers loads and saves a model whose tables stay out of the worker."""

import contextlib
import functools
import json
import shutil
import tracemalloc
from unittest import mock

import paramo
import pytest
from support.jobs import run_workers
from support.rank_pool import RankPool

torch = pytest.importorskip("torch")
hf = pytest.importorskip("transformers", minversion="5.27")

import paramo.torch as remote  # noqa: E402
from paramo.torch.table.checkpoints import checkpoint  # noqa: E402
from language_model import TABLE, TOKENS, configure  # noqa: E402
from pretrained_model import (  # noqa: E402
    BYTES_MIN,
    distribute,
    load,
    sgd,
    train,
    train_rank,
)
from quantized_model import LAYOUTS, dequantized, save_quantized  # noqa: E402
from safetensors.torch import load_file, save_file  # noqa: E402
from torch.utils._python_dispatch import TorchDispatchMode  # noqa: E402

pytestmark = pytest.mark.filterwarnings(
    "ignore", "error::paramo.torch.DifferenceWarning"
)
BATCHES = TOKENS[:2].flatten(1, 2)  # those of both ranks
PARTS = 12  # so that the order of the names differs from that of their numbers
Plain = hf.AutoModelForCausalLM


def qwen(rows_per_head=20):
    config = configure(rows_per_head)
    config.split_ngram_parts = PARTS
    return config


def llama(**options):
    return hf.LlamaConfig(
        vocab_size=200,
        hidden_size=8,
        intermediate_size=8,
        num_hidden_layers=1,
        num_attention_heads=2,
        **options,
    )


def part(number):
    return f"{TABLE}.shard_{number}.weight"


def tensors_in(folder):
    files = map(load_file, folder.glob("*.safetensors"))
    return {name: x for file in files for name, x in file.items()}


def assert_same(folder, expected, **tolerances):
    """Compares names, shapes, dtypes and values."""
    torch.testing.assert_close(
        tensors_in(folder), tensors_in(expected), **tolerances
    )


def assert_equal(folder, expected):
    assert_same(folder, expected, rtol=0, atol=0)


def names_in(folder):
    return sorted(x.name for x in folder.iterdir())


def edited(source, target, edit):
    shutil.copytree(source, target)
    tensors = tensors_in(source)
    edit(tensors)
    save_file(tensors, target / "model.safetensors", {"format": "pt"})
    return target


def train_plain(source, target):
    model = Plain.from_pretrained(source)
    train(model, sgd(model), BATCHES)
    model.save_pretrained(target)
    return target


@pytest.fixture(scope="module")
def base(tmp_path_factory):
    folder = tmp_path_factory.mktemp("models") / "base"
    torch.manual_seed(0)
    Plain.from_config(qwen()).save_pretrained(folder)
    return folder


@pytest.fixture(scope="module")
def trained(base):
    return train_plain(base, base.parent / "trained")


@pytest.fixture(scope="module")
def ranks(tmp_path_factory):
    pool = RankPool(tmp_path_factory.mktemp("ranks"), "pretrained_model")
    yield pool
    pool.close()


@pytest.fixture
def start(address, name):
    """Returns the optimizer of a model, with a connection of its own."""
    with contextlib.ExitStack() as stack:

        def start(model, **options):
            cluster = stack.enter_context(paramo.connect(address))
            return distribute(model, cluster, name, **options)

        yield start


@pytest.fixture
def resave(start, tmp_path):
    """Loads a folder, trains, and returns the folder that it has saved."""

    def resave(folder, batches=(), saving=None, **options):
        model = load(folder)
        with start(model, **options) as optimizer:
            train(model, optimizer, batches)
        model.save_pretrained(tmp_path / "saved", **(saving or {}))
        return tmp_path / "saved"

    return resave


@pytest.mark.parametrize("kind", ["ddp", "fsdp"])
def test_two_workers_import_once_and_save_the_plain_model(
    ranks, address, name, base, trained, kind
):
    folder = base.parent
    assert ranks.run(2, train_rank, address, name, folder, kind) == [1, 0]
    for saved in folder / kind, folder / f"{kind}-state":
        assert names_in(saved) == names_in(trained)
        assert_same(saved, trained)
    models = map(Plain.from_pretrained, (folder / kind, trained))
    torch.testing.assert_close(*(x(BATCHES[0]).logits for x in models))


@pytest.mark.parametrize("dense", ["external", "servers", "allreduce"])
def test_only_a_resumed_run_keeps_the_rows_of_the_cluster(
    resave, base, trained, dense
):
    run = functools.partial(resave, base, dense=dense)
    run(BATCHES[:1], run="first")
    assert_same(run(BATCHES[1:], run="second", existing="resume"), trained)
    assert_same(run(BATCHES, run="third", existing="reset"), trained)


@pytest.mark.parametrize("dense", ["external", "servers"])
def test_a_checkpoint_replaces_an_untrained_model(resave, base, trained, dense):
    resave(trained, dense=dense)
    with pytest.warns(remote.DifferenceWarning, match="never trained"):
        assert_equal(resave(base, dense=dense), base)


@pytest.mark.parametrize("dtype", [torch.float16, torch.bfloat16])
def test_parts_in_many_files_keep_their_order_and_dtype(
    resave, base, tmp_path, dtype
):
    source = tmp_path / "source"
    small = {"max_shard_size": "4KB"}
    Plain.from_pretrained(base, dtype=dtype).save_pretrained(source, **small)
    assert_equal(resave(source), source)
    saved = resave(source, saving=small, existing="reset")  # the same folder
    assert_equal(saved, source)
    assert "model.safetensors" not in names_in(saved)
    indices = (x / "model.safetensors.index.json" for x in (saved, source))
    own, plain = (json.loads(x.read_text()) for x in indices)
    assert own["metadata"] == plain["metadata"]
    states = (Plain.from_pretrained(x).state_dict() for x in (saved, source))
    torch.testing.assert_close(*states, rtol=0, atol=0)


def test_a_frozen_table_has_its_pretrained_rows(start, base):
    model = load(base)
    model.get_submodule(TABLE).requires_grad_(False)
    with start(model):
        models = model, Plain.from_pretrained(base)
        torch.testing.assert_close(*(x(BATCHES[0]).logits for x in models))


def test_a_new_model_is_saved_with_its_initial_rows(start, base, tmp_path):
    with remote.building(min_bytes=BYTES_MIN):
        model = Plain.from_config(qwen())
    with start(model) as optimizer:
        train(model, optimizer, BATCHES[:1])
        model.save_pretrained(tmp_path)
        assert tensors_in(tmp_path).keys() == tensors_in(base).keys()
        models = model.eval(), Plain.from_pretrained(tmp_path)
        torch.testing.assert_close(*(x(BATCHES[1]).logits for x in models))


@pytest.mark.parametrize("kind", ["table", "tied", "left out"])
def test_an_embedding_of_tokens_trains_as_a_table_or_in_memory(
    start, tmp_path, kind
):
    plain = Plain.from_config(
        llama(tie_word_embeddings=kind == "tied", pad_token_id=3)
    )
    plain.get_input_embeddings().weight.data[3] = 0.5  # as in BERT
    plain.save_pretrained(tmp_path / "base")
    model = load(tmp_path / "base")
    tables = [] if kind == "left out" else None
    with start(model, dense="servers", tables=tables) as optimizer:
        embedding = model.get_input_embeddings()
        assert isinstance(embedding, remote.Embedding) == (kind == "table")
        train(model, optimizer, BATCHES)
        model.save_pretrained(tmp_path / "saved")
    expected = train_plain(tmp_path / "base", tmp_path / "plain")
    assert_same(tmp_path / "saved", expected)


@pytest.fixture
def quantize(base, tmp_path):
    """Returns a quantized checkpoint, and the path of its table's module."""

    def quantize(layout):
        if layout.startswith("parts"):
            model, path = Plain.from_pretrained(base), TABLE
        else:
            model, path = Plain.from_config(llama()), "model.embed_tokens"
        save_quantized(model, path, LAYOUTS[layout], tmp_path / "base")
        return tmp_path / "base", path

    return quantize


def assert_loads_as(folder, expected):
    model, report = Plain.from_pretrained(folder, output_loading_info=True)
    assert not any(report.values())
    torch.testing.assert_close(model.state_dict(), expected.state_dict())


@pytest.mark.parametrize("layout", LAYOUTS)
def test_two_workers_train_a_quantized_table_and_save_floats(
    ranks, address, name, quantize, tmp_path, layout
):
    expected = dequantized(*quantize(layout))
    train(expected, sgd(expected), BATCHES)
    assert ranks.run(2, train_rank, address, name, tmp_path, "ddp") == [1, 0]
    assert_loads_as(tmp_path / "ddp", expected)
    assert_loads_as(tmp_path / "ddp-state", expected)


def test_a_model_that_stays_quantized_is_saved_with_a_table_of_floats(
    start, quantize, tmp_path, monkeypatch, capsys
):
    # Without a GPU, this check makes Transformers dequantize the other layers.
    quantizer = "quantizer_finegrained_fp8.FineGrainedFP8HfQuantizer"
    monkeypatch.setattr(
        f"transformers.quantizers.{quantizer}.validate_environment",
        lambda *_, **__: None,
    )
    folder, path = quantize("parts with one scale")
    expected = dequantized(folder, path)
    for saved in tmp_path / "first", tmp_path / "second":
        model = load(folder)
        with start(model, existing="reset"):
            model.save_pretrained(saved)
        assert model.is_quantized
        assert part(PARTS - 1) in tensors_in(saved)
        assert_loads_as(saved, expected)
        folder = saved
    headless = hf.AutoModel.from_pretrained(folder)
    table = headless.get_submodule(path.removeprefix("model."))
    assert table.weight.equal(expected.get_submodule(path).weight)
    notice = f"{path}.weight was quantized in the pretrained checkpoint"
    assert capsys.readouterr().err.count(notice) == 1


@pytest.mark.parametrize("tables", [None, ["model.embed_tokens"]])
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_quantized_rows_are_exact_as_a_table_and_in_memory(
    start, quantize, tables, dtype
):
    folder, path = quantize("parts with one scale")
    with remote.building(min_bytes=0):
        model = Plain.from_pretrained(folder, dtype=dtype)
    plain = Plain.from_pretrained(folder, dtype=dtype)
    keys = torch.arange(plain.get_submodule(path).num_embeddings)
    with start(model, tables=tables), torch.no_grad():
        rows = (x.get_submodule(path)(keys) for x in (model, plain))
        torch.testing.assert_close(*rows, rtol=0, atol=0)


SCALE = "model.embed_tokens.embedding_scale"
INT8 = "model.embed_tokens.embedding_quantized"


@pytest.mark.parametrize(
    ("edit", "message"),
    [
        (lambda x: x.pop(SCALE), "no scale"),
        (lambda x: x.update({SCALE: x[SCALE][:7]}), "equal blocks"),
        (lambda x: x.update({INT8: x[INT8].byte()}), "does not know"),
        (lambda x: x.update({INT8: x[INT8].float()}), "does not know"),
        (lambda x: x.update({INT8: x[INT8][:, 4:].clone()}), "8 columns"),
        (lambda x: x.update({f"{INT8}_min": x[SCALE] * 2}), "comes with"),
        (lambda x: x.update({f"{INT8}_packed": x.pop(INT8)}), "no rows"),
    ],
)
def test_an_unknown_quantized_layout_is_refused(
    quantize, tmp_path, edit, message
):
    folder, _ = quantize("int8 rows")
    with pytest.raises(paramo.InvalidArgument, match=message) as caught:
        load(edited(folder, tmp_path / "bad", edit))
    assert "dequantize the embedding" in caught.value.hint
    assert "outside" not in caught.value.hint


def test_a_plain_load_is_advised_for_the_layout_of_the_quantizer(
    quantize, tmp_path
):
    folder, path = quantize("int8 rows")
    pairs = torch.full((200, 4), 0x99, dtype=torch.uint8)  # of 9 - 8 = 1
    packed = edited(folder, tmp_path / "4", lambda x: x.update({INT8: pairs}))
    config = json.loads((packed / "config.json").read_text())
    bits = {"embed_tokens": {"num_bits": 4}}
    config["quantization_config"]["module_quant_configs"] = bits
    (packed / "config.json").write_text(json.dumps(config))
    with pytest.raises(paramo.InvalidArgument) as caught:
        load(packed)
    assert "outside paramo.torch.building()" in caught.value.hint
    rows = dequantized(packed, path).get_submodule(path).weight
    assert rows.equal(tensors_in(packed)[SCALE].expand(-1, 8))


def save_without_quantizer(folder, is_tied, **further):
    Plain.from_config(llama(tie_word_embeddings=is_tied)).save_pretrained(
        folder
    )
    own = {
        "weight": torch.ones(200, 8, dtype=torch.int8),
        "weight_scale": torch.rand(200, 1),
        **further,
    }
    tensors = tensors_in(folder)
    tensors |= {f"model.embed_tokens.{name}": x for name, x in own.items()}
    save_file(tensors, folder / "model.safetensors", {"format": "pt"})
    return folder


@pytest.mark.parametrize(("is_tied", "min_bytes"), [(True, 0), (False, 2**20)])
def test_an_embedding_in_memory_does_not_lose_its_scales(
    tmp_path, is_tied, min_bytes
):
    with pytest.raises(paramo.InvalidArgument, match="without its scale"):
        load(save_without_quantizer(tmp_path, is_tied), min_bytes)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_quantizer_still_loads_a_small_embedding(quantize, layout):
    folder, path = quantize(layout)
    expected = dequantized(folder, path).get_submodule(path).weight
    module = load(folder, 2**20).get_submodule(path)
    assert module(torch.arange(len(expected))).equal(expected)


def test_a_plain_load_is_not_advised_without_a_quantizer(tmp_path):
    save_without_quantizer(tmp_path, False, weight_zero_point=torch.ones(1))
    with pytest.raises(paramo.InvalidArgument, match="comes with") as caught:
        load(tmp_path)
    assert "outside" not in caught.value.hint


def spoil(tensors):
    """The import stops at the last row."""
    tensors[part(PARTS - 1)][-1] = torch.nan


@pytest.mark.parametrize("existing", [None, "resume"])
def test_an_interrupted_load_is_repeated_for_all_tables(
    start, base, trained, tmp_path, existing
):
    with pytest.raises(paramo.ParamoError, match="NaN"):
        start(load(edited(trained, tmp_path / "bad", spoil), min_bytes=0))
    model = load(base, min_bytes=0)
    with start(model, existing=existing) as optimizer:
        train(model, optimizer, BATCHES)
        model.save_pretrained(tmp_path / "saved")
    assert isinstance(model.get_input_embeddings(), remote.Embedding)
    assert_same(tmp_path / "saved", trained)


def test_repeated_imports_do_not_count_as_training(
    start, base, trained, tmp_path
):
    bad = edited(trained, tmp_path / "bad", spoil)
    for existing in None, "resume", "resume":
        with pytest.raises(paramo.ParamoError, match="NaN"):
            start(load(bad, min_bytes=0), dense="servers", existing=existing)
    model = load(base, min_bytes=0)
    with start(model, dense="servers"):
        model.save_pretrained(tmp_path / "saved")
    assert_equal(tmp_path / "saved", base)


def test_peers_do_not_repeat_a_failed_import(address, name, base, tmp_path):
    def work(cluster, number):
        options = {"dense": "servers", "sync": paramo.Async(), "workers": 3}
        try:
            with distribute(models[number], cluster, name, **options):
                return models[number].get_submodule(TABLE).weight.clone()
        except paramo.ParamoError as error:
            return str(error)

    bad = edited(base, tmp_path / "bad", spoil)
    models = [load(bad) for _ in range(3)]
    errors = run_workers(address, 3, work)
    assert sum("NaN" in x for x in errors) == 1
    assert sum("restart all workers" in x for x in errors) == 2
    models = [load(base) for _ in range(3)]
    expected = Plain.from_pretrained(base).get_submodule(TABLE).weight
    plain = paramo._core.import_parts
    with mock.patch.object(paramo._core, "import_parts", wraps=plain) as calls:
        assert all(map(expected.equal, run_workers(address, 3, work)))
    assert calls.call_count == 1


def test_a_half_loaded_table_neither_trains_nor_is_saved(start, base, tmp_path):
    with pytest.raises(paramo.ParamoError, match="NaN"):
        start(load(edited(base, tmp_path / "bad", spoil)))
    with remote.building(min_bytes=BYTES_MIN):
        model = Plain.from_config(qwen())
    with pytest.warns(remote.DifferenceWarning, match="incomplete"):
        optimizer = start(model, existing="resume")
    with pytest.raises(paramo.FailedPrecondition, match="incomplete"):
        model.save_pretrained(tmp_path / "saved")
    refused = pytest.raises(paramo.FailedPrecondition, match="incomplete")
    with refused, optimizer:
        train(model, optimizer, BATCHES)


def drop_table(tensors):
    for number in range(PARTS):
        del tensors[part(number)]


def refer_to_snapshot(tensors):
    drop_table(tensors)
    tensors[f"{TABLE}.snapshot"] = torch.zeros(8, dtype=torch.uint8)


def test_a_table_that_the_checkpoint_lacks_is_initialized(
    start, base, tmp_path
):
    folder = edited(base, tmp_path / "without", drop_table)
    with remote.building(BYTES_MIN):
        model, report = Plain.from_pretrained(folder, output_loading_info=True)
    assert set(report["missing_keys"]) == {f"{TABLE}.weight"}
    with start(model):
        models = model, Plain.from_pretrained(folder)
        own, plain = (x.get_submodule(TABLE) for x in models)
        assert isinstance(own, remote.Embedding)
        scales = own.weight.std(), plain.weight.std()
        torch.testing.assert_close(*scales, rtol=0.1, atol=0)


@pytest.mark.parametrize("tables", [None, []])
def test_a_rewritten_checkpoint_is_refused(
    start, base, trained, tmp_path, tables
):
    model = load(shutil.copytree(base, tmp_path / "own"))
    shutil.copy(trained / "model.safetensors", tmp_path / "own")
    with pytest.raises(paramo.InvalidArgument, match="has changed"):
        start(model, dense="servers", tables=tables)


def test_real_weights_replace_pretrained_rows(base, trained, tmp_path):
    model = load(base)
    with pytest.raises(paramo.InvalidArgument, match="after distribute"):
        model.save_pretrained(tmp_path)
    model.load_state_dict(Plain.from_pretrained(trained).state_dict())
    model.save_pretrained(tmp_path)
    assert_equal(tmp_path, trained)


def test_a_hook_does_not_allocate_an_embedding_unasked(start, base):
    model = load(base, min_bytes=0)
    model.activation_checkpointing_enable()
    with pytest.raises(paramo.InvalidArgument, match="hooks after distribute"):
        start(model)
    with start(model, tables=[TABLE]):
        assert type(model.get_input_embeddings()) is torch.nn.Embedding


def change_part(change):
    return lambda x: x.update({part(5): change(x[part(5)]).contiguous()})


@pytest.mark.parametrize(
    ("edit", "message"),
    [
        (lambda x: x.pop(part(5)), "in 11 parts"),
        (refer_to_snapshot, "no rows"),
        (change_part(lambda x: x[1:]), "in 12 parts"),
        (change_part(lambda x: x[:, 1:]), "columns"),
        (change_part(lambda x: x.to(torch.float8_e4m3fn)), "F8_E4M3"),
    ],
)
def test_a_bad_checkpoint_is_refused(base, tmp_path, edit, message):
    with pytest.raises(paramo.InvalidArgument, match=message):
        load(edited(base, tmp_path / "bad", edit))


def test_a_pickled_checkpoint_is_refused(base, tmp_path):
    shutil.copy(base / "config.json", tmp_path)
    torch.save(tensors_in(base), tmp_path / "pytorch_model.bin")
    with pytest.raises(paramo.InvalidArgument, match="only from safetensors"):
        load(tmp_path)


def test_pretrained_rows_are_not_lost_before_the_start(start, base):
    model = load(base)
    with pytest.raises(paramo.InvalidArgument, match="pretrained"):
        model.get_submodule(TABLE).weight.data.mul_(2)
    with pytest.raises(paramo.InvalidArgument, match="pretrained"):
        start(model, table_options={"max_rows": 100})


def test_pretrained_rows_are_not_lost_in_a_copy(tmp_path):
    Plain.from_config(llama()).save_pretrained(tmp_path)
    model = load(tmp_path, min_bytes=0)
    weight = model.get_input_embeddings().weight
    with remote.building(min_bytes=0):
        other = torch.nn.Embedding(*weight.shape)
    with pytest.raises(paramo.InvalidArgument, match="pretrained"):
        other.weight.data.copy_(weight)


def test_a_smaller_table_is_not_resumed(start, base):
    with remote.building(min_bytes=BYTES_MIN):
        model = Plain.from_config(qwen(rows_per_head=5))
    start(model).close()
    with pytest.raises(paramo.InvalidArgument, match="pretrained"):
        start(load(base), existing="resume")


def test_transformers_is_unchanged_after_the_block(base):
    classes = hf.PreTrainedModel, hf.quantizers.HfQuantizer
    before = [dict(vars(x)) for x in classes]
    load(base)
    assert [dict(vars(x)) for x in classes] == before


def test_a_failed_save_leaves_the_earlier_model_or_none(
    start, base, trained, tmp_path
):
    shutil.copytree(trained, tmp_path / "old")
    model = load(base)
    full = mock.patch(
        "paramo.torch.pretrained.saving._pull", side_effect=OSError
    )
    with start(model), full:
        for folder in "old", "new":
            with pytest.raises(OSError):
                model.save_pretrained(tmp_path / folder)
    assert names_in(tmp_path / "new") == []
    assert names_in(tmp_path / "old") == names_in(trained)
    assert_equal(tmp_path / "old", trained)


@pytest.mark.parametrize("has_snapshots", [False, True])
def test_a_state_without_rows_is_saved_only_at_its_own_step(
    start, base, tmp_path, monkeypatch, has_snapshots
):
    monkeypatch.setattr(checkpoint, "_INLINE_BYTES_MAX", 9)
    options = {"snapshots": tmp_path / "store"} if has_snapshots else {}
    model = load(base)
    with start(model, table_options=options) as optimizer:
        state = model.state_dict()
        model.save_pretrained(tmp_path / "saved", state_dict=state)
        assert_equal(tmp_path / "saved", base)
        train(model, optimizer, BATCHES[:1])
        with pytest.raises(paramo.InvalidArgument, match="present rows"):
            model.save_pretrained(tmp_path / "saved", state_dict=state)


class LargestTensor(TorchDispatchMode):
    """`tracemalloc` sees the memory of NumPy, but not that of PyTorch."""

    size = 0

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        result = func(*args, **(kwargs or {}))
        if type(result) is torch.Tensor and not result.is_meta:
            self.size = max(self.size, result.nbytes)
        return result


def test_the_worker_holds_only_pieces_of_a_table(start, tmp_path, monkeypatch):
    monkeypatch.setattr(
        "paramo.torch.pretrained.tensor_file.PIECE_BYTES", 1 << 18
    )
    config = qwen(rows_per_head=2000)
    config.ple_embed_dim = 16 * 128  # 16 x 2000 rows x 128 x 4 B = 16 MB
    config.split_ngram_parts = 2
    Plain.from_config(config).save_pretrained(tmp_path / "base")
    tracemalloc.start()
    try:
        with LargestTensor() as largest:
            model = load(tmp_path / "base")
            with start(model):
                model.save_pretrained(tmp_path / "saved")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak + largest.size < 4 * 10**6
    assert_equal(tmp_path / "saved", tmp_path / "base")
