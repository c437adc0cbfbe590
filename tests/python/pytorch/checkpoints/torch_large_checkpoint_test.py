"""A state that cannot hold a table lists its key, but is never saved."""

import copy
import io
import pickle

import paramo
import pytest

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from paramo.torch.table.checkpoints import checkpoint  # noqa: E402
import torch.distributed.checkpoint as dcp  # noqa: E402
from torch import nn  # noqa: E402
from torch.distributed.checkpoint import state_dict as states  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore:torch.distributed is")
IDS = torch.tensor([0, 1, 3])
SAVES = [
    lambda state: torch.save(state, io.BytesIO()),
    pickle.dumps,
    copy.deepcopy,
]
COPIES = [
    lambda x: x.detach().cpu().clone(),
    lambda x: x.half(),
    lambda x: x.numpy(),
    lambda x: x[0].tolist(),
    lambda x: torch.empty(x.shape).copy_(x),
    lambda x: x.zero_(),
    lambda x: x.detach().data_ptr(),
    lambda x: x.untyped_storage(),
]


def refused(text="snapshots", kind=paramo.InvalidArgument):
    return pytest.raises(kind, match=text)


def train(model, optimizer):
    optimizer.zero_grad()
    model(IDS).square().sum().backward()
    optimizer.step()
    return model(IDS).detach().clone()


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


@pytest.fixture(params=["converted", "hashed"])
def start(request, client, name, monkeypatch):
    """Returns a function that trains a table beyond the limit."""

    def start(dense="servers", store=None):
        table = nn.Embedding(5, 2)
        options = {"table_options": {"snapshots": store}} if store else {}
        if request.param == "hashed":
            options = {}
            table = remote.Embedding(
                None, 2, cluster=client, name=f"{name}-rows", snapshots=store
            )
        model = nn.Sequential(table, nn.Linear(2, 1))
        plain = torch.optim.Adagrad(model.parameters(), 0.1)
        optimizer = remote.distribute(
            model, plain, client, name=name, dense=dense, **options
        )
        train(model, optimizer)
        return model, optimizer

    monkeypatch.setattr(checkpoint, "_INLINE_BYTES_MAX", 9)
    return start


@pytest.mark.parametrize("start", ["converted"], indirect=True)
@pytest.mark.parametrize("has_store", [False, True])
def test_the_start_says_that_a_save_can_fail(
    start, capsys, tmp_path, has_store
):
    start(store=has_store and tmp_path)[1].close()
    assert ("torch.save of the" in capsys.readouterr().err) != has_store


@pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])
def test_the_state_is_listed_but_not_saved_copied_or_loaded(start, dense):
    model, optimizer = start(dense)
    with optimizer:
        state = model.state_dict()
        assert list(state) == ["0.weight", "1.weight", "1.bias"]
        assert state["0.weight"].shape == model[0].weight.shape
        assert "exceeds 1 GiB" in repr(state)
        for save in SAVES:
            with refused():
                save(state)
            with refused():
                save(optimizer.state_dict())
        for make_copy in COPIES:
            with refused():
                make_copy(state["0.weight"])
        before = model(IDS).detach().clone()
        with refused():
            model.load_state_dict(state | {"1.bias": torch.ones(1)}, False)
        with refused():
            optimizer.load_state_dict(optimizer.state_dict())
        assert model(IDS).equal(before)
        assert not train(model, optimizer).equal(before)


def test_other_savers_fail_too(start, tmp_path):
    safetensors = pytest.importorskip("safetensors.torch")
    model, optimizer = start()
    with optimizer:
        with refused():
            safetensors.save(model.state_dict())
        with refused(kind=dcp.CheckpointException):
            dcp.save(states.get_model_state_dict(model), checkpoint_id=tmp_path)
        with refused():
            states.get_optimizer_state_dict(model, optimizer)
    assert not (tmp_path / ".metadata").exists()


def test_accelerate_prepares_the_optimizer(client, name, monkeypatch):
    accelerate = pytest.importorskip("accelerate")
    monkeypatch.setattr(checkpoint, "_INLINE_BYTES_MAX", 9)
    model = nn.Sequential(nn.Embedding(5, 2), nn.Linear(2, 1))
    twin = copy.deepcopy(model)
    plain, own = (torch.optim.Adagrad(x.parameters()) for x in (model, twin))
    with remote.distribute(model, plain, client, name=name) as run:
        prepared = accelerate.Accelerator(cpu=True).prepare(run)
        torch.testing.assert_close(train(model, prepared), train(twin, own))


@pytest.mark.filterwarnings("ignore", "error::paramo.torch.DifferenceWarning")
def test_transformers_trains_and_saves_the_model(
    client, name, tmp_path, monkeypatch
):
    hf = pytest.importorskip("transformers")
    monkeypatch.setattr(checkpoint, "_INLINE_BYTES_MAX", 9)
    config = hf.BertConfig(
        vocab_size=9, hidden_size=12, num_hidden_layers=1, intermediate_size=4
    )
    model = hf.BertForSequenceClassification(config)
    arguments = hf.TrainingArguments(
        tmp_path, max_steps=2, save_strategy="no", use_cpu=True, report_to=[]
    )
    plain = torch.optim.SGD(model.parameters(), 0.1)
    options = {"dense": "external", "tables": ["*.word_embeddings"]}
    with remote.distribute(model, plain, client, name=name, **options) as run:
        data = [{"input_ids": [1], "label": 1}]
        trainer = hf.Trainer(
            model, arguments, train_dataset=data, optimizers=(run, None)
        )
        trainer.train()
        assert run.steps == 2
        trainer.save_model()
        saved = type(model).from_pretrained(tmp_path).get_input_embeddings()
        assert saved.weight.equal(model.get_input_embeddings()(torch.arange(9)))


def test_with_snapshots_the_state_restores_the_table(start, tmp_path):
    model, optimizer = start(store=str(tmp_path))
    with optimizer:
        saved = copy.deepcopy([model.state_dict(), optimizer.state_dict()])
        expected = train(model, optimizer)
        model.load_state_dict(saved[0])
        optimizer.load_state_dict(saved[1])
        torch.testing.assert_close(train(model, optimizer), expected)


def test_a_state_of_a_closed_connection_is_not_saved(start, client):
    model, optimizer = start()
    optimizer.close()
    client.close()
    state = model.state_dict()
    assert "0.weight" in state
    with refused("before the connection is closed"):
        torch.save(state, io.BytesIO())
