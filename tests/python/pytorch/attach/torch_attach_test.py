"""`attach` on the live model, against the trainer and plain PyTorch."""

import copy
import datetime
import os
import pickle
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import paramo
import pytest
from support.local_cluster import PatientCluster
from support.processes import TORCH_PYTHON
from support.waiting import TIMEOUT

torch = pytest.importorskip("torch")

from support.attached_shop import ITEMS, USERS, Towers, distribute, step, train  # noqa: E402
from paramo.torch import attach, feature_key  # noqa: E402
from paramo.torch.serving import live  # noqa: E402
from torch import nn  # noqa: E402
from torch.testing import assert_close  # noqa: E402


@pytest.fixture
def client(address):
    with paramo.connect(address) as connection:
        yield connection


def test_the_trained_classes_are_served_in_one_round_trip(client, name):
    _, expected = train(client, name)
    attach(served := Towers(name), name, client)
    before = client.stats["calls"]
    with torch.inference_mode():
        assert_close(served(USERS, ITEMS), expected)
    assert_close(served.forward(USERS, ITEMS), expected)
    assert client.stats["calls"] == before + 2
    assert served(USERS[:0], ITEMS[:0]).shape == (0, 1)
    _, best = served.user[0].topk(torch.ones(4), 9, exclude=USERS[1:])
    assert best.equal(USERS[:1])


def test_a_part_and_older_code_are_served_on_request(client, name):
    model, _ = train(client, name)
    old = Towers(name, items=10)
    del old.user
    with pytest.raises(paramo.InvalidArgument, match="strict=False"):
        attach(old, name, client)
    attach(old, name, client, strict=False)
    assert_close(old.top(old.items(ITEMS)), model.top(model.items(ITEMS)))
    attach(tower := Towers(name).user, name, client, prefix="user")
    assert_close(tower(USERS), model.user(USERS))
    for options in {"strict": False}, {"prefix": "tpo"}:
        with pytest.raises(paramo.InvalidArgument, match="differs.*bias"):
            attach(nn.Linear(4, 1), name, client, **options)


def test_an_unknown_id_gives_what_the_user_chose(client, name):
    model, expected = train(client, name)
    served, ids = Towers(name), torch.tensor([USERS[0], -5])
    initial = model.user[0](ids).detach()
    attach(served, name, client)
    assert_close(served.user[0](ids), initial)
    with pytest.raises(IndexError, match="index -5"):
        served.items(ids[None, 1:])
    attach(served, name, client, unknown="zeros")
    assert_close(served.user[0](ids), initial * torch.tensor([[1], [0]]))
    assert not served.items(ids[None, 1:]).any()
    attach(served, name, client, unknown="error")
    with pytest.raises(KeyError, match="user.0.weight has no row for id -5"):
        served.user(ids)
    assert_close(served(USERS, ITEMS), expected)


@pytest.mark.parametrize("mode", ["sum", "mean", "max"])
@pytest.mark.parametrize("padding", [4, None])
def test_bags_pool_as_in_pytorch(client, name, mode, padding):
    has_last = mode == "mean"
    plain = nn.EmbeddingBag(
        20, 3, mode=mode, padding_idx=padding, include_last_offset=has_last
    )
    distribute(copy.deepcopy(plain), client, name).close()
    attached = attach(served := copy.deepcopy(plain), name, client)
    ids, offsets = torch.tensor([9, 4, 9, 2, 4]), torch.tensor([0, 3, 3, 4, 5])
    weights = torch.rand(5, requires_grad=True) if mode == "sum" else None
    for inputs in (
        (ITEMS.int(),),
        (ITEMS[2:],),
        (ids, offsets, weights),
        (ids, offsets, None if weights is None else weights.detach()),
        (ids[:0], offsets * 0),
        (ids, torch.arange(5 + has_last)),
        (torch.arange(5000).view(-1, 2) % 20,),
    ):
        # With this option, older releases drop the last bag of a matrix.
        plain.include_last_offset = has_last and inputs[0].ndim == 1
        assert_close(served(*inputs), plain(*inputs))
    assert served(ids, offsets[: int(has_last)]).tolist() == []
    with attached.pin():
        output = served(reused := ITEMS.clone())
        reused.zero_()
    assert_close(output, plain(ITEMS))


def test_outputs_of_attached_and_trained_tables_are_joined(client, name):
    plain = nn.Embedding(20, 3)
    distribute(copy.deepcopy(plain), client, name).close()
    attached = attach(served := copy.deepcopy(plain), name, client)
    ids = ITEMS[:, 0]
    with (
        distribute(trained := copy.deepcopy(plain), client, f"{name}-new"),
        attached.pin(),
    ):
        outputs = [served(ids), trained(ids), served(ids.flip(0))]
        joined = torch.cat(outputs, 1)
    expected = [plain(ids), plain(ids), plain(ids.flip(0))]
    assert_close([joined, *outputs], [torch.cat(expected, 1), *expected])


def test_the_rows_of_a_snapshot_are_never_deleted(client, name, tmp_path):
    limits = {"expire_after": 3600, "max_rows": 1000}
    model = Towers(name, client)
    with distribute(model, client, name, table_options=limits) as optimizer:
        expected = step(model, optimizer)
    client.snapshot("day", tmp_path, models=[name])
    attach(served := Towers(name), name, snapshot=("day", tmp_path))
    with served.items.cluster as private:
        assert_close(served(USERS, ITEMS), expected)
        entry = private.models.show(name)["entries"]["items.weight"]
        assert entry["options"]["expire_after"] == 2**31 - 1
        assert entry["options"]["max_rows"] == 2**63 - 1


def test_a_table_with_its_own_rule_is_served_beside_optimizers(client, name):
    def build():
        bag = paramo.torch.EmbeddingBag(
            None, 2, mode="sum", cluster=client, name=name, rule=paramo.SGD(1)
        )
        return nn.Sequential(bag, nn.Linear(2, 1))

    optimizer = distribute(model := build(), client, f"{name}-model")
    client.table(name).assign([0, 2], [[1, 2], [3, 4]])
    attach(served := build(), f"{name}-model", client, unknown="zeros")
    assert served[0](ITEMS[:1]).tolist() == [[4, 6]]
    # Optimizers of the same connection leave the attached tables alone.
    model(ITEMS).sum().backward()
    optimizer.step()
    optimizer.close()
    train(client, f"{name}-other")


def test_a_call_follows_a_reset_and_a_restore(client, name, tmp_path):
    _, good = train(client, name)
    client.snapshot("good", tmp_path, models=[name])
    attach(served := Towers(name), name, client)
    _, other = train(client, name)
    assert_close(served(USERS, ITEMS), other)
    client.restore("good", tmp_path, models=[name], overwrite=True)
    with torch.inference_mode():
        assert_close(served(USERS.clone(), ITEMS), good)

    # A pass that has changed its input must not run twice.
    _, other = train(client, name)
    hook = served.register_forward_pre_hook(lambda _, x: (x[0], x[1].add_(1)))
    with pytest.raises(paramo.NotFound):
        served(USERS, ITEMS - 1)
    hook.remove()
    assert_close(served(USERS, ITEMS), other)


def test_a_refresh_takes_dense_layers_from_one_step(
    client, cluster, name, monkeypatch
):
    monkeypatch.setattr(live, "_QUIET_SECONDS", TIMEOUT)
    monkeypatch.setattr(live, "_PATIENCE_SECONDS", TIMEOUT)
    model, served = nn.Linear(256, 256), nn.Linear(256, 256)
    for parameter in model.parameters():
        nn.init.zeros_(parameter)
    plain = torch.optim.SGD(model.parameters(), lr=1)

    def run():
        for _ in range(150):
            optimizer.zero_grad()
            model(torch.ones(256)).sum().backward()
            optimizer.step()

    with (
        paramo.torch.distribute(model, plain, client, name=name) as optimizer,
        ThreadPoolExecutor() as pool,
    ):
        attached, training = attach(served, name, cluster), pool.submit(run)
        while served.bias[0] > -150 and not (
            training.done() and training.result()
        ):
            attached.refresh()
            assert served.weight.eq(served.bias[0]).all()


def test_a_hanging_lookup_and_a_dropped_model_affect_no_other_call():
    with (
        PatientCluster() as local,
        paramo.connect(local, deadline=600) as client,
        ThreadPoolExecutor() as pool,
    ):
        train(client, "lost")
        _, expected = train(client, "kept")
        attach(lost := Towers("lost"), "lost", client)
        attached = attach(served := Towers("kept"), "kept", client)
        client.models.delete("lost")
        with pytest.raises(paramo.NotFound):
            lost(USERS, ITEMS)

        server, stopped = local.processes[1]["pid"], threading.Event()

        def stop():
            os.kill(server, signal.SIGSTOP)
            stopped.set()

        def hurry():
            while True:  # until the signal has taken effect
                with attached.pin(deadline=0.1):
                    served(USERS, ITEMS)

        patient = pool.submit(served, USERS, ITEMS, stop)
        try:
            assert stopped.wait(TIMEOUT)
            with pytest.raises(paramo.DeadlineExceeded):
                pool.submit(hurry).result(TIMEOUT)
        finally:
            os.kill(server, signal.SIGCONT)
        assert_close(patient.result(), expected)


def test_dense_layers_still_copy_pickle_and_compile(client, name):
    _, expected = train(client, name)
    attach(served := Towers(name, client), name, client)
    inputs = torch.rand(2, 4)
    for other in (
        copy.deepcopy(served.top),
        pickle.loads(pickle.dumps(served.top)),
    ):
        other.bias += 1
        assert_close(other(inputs), served.top(inputs) + 1)
    top = torch.compile(served.top, backend="eager", fullgraph=True)
    assert_close(top(inputs), served.top(inputs))
    compiled = torch.compile(served, backend="eager")
    before = client.stats["calls"]
    assert_close(compiled(USERS, ITEMS), expected)
    assert client.stats["calls"] == before + 1
    assert_close(copy.deepcopy(served)(USERS, ITEMS), expected)


PRELOADED = """
import os, sys, paramo.torch
from support.attached_shop import ITEMS, USERS, Towers
model = Towers(sys.argv[1])
paramo.torch.attach(model, sys.argv[1], lazy=True)
for _ in range(2):
    if os.fork() == 0:
        print(model(USERS, ITEMS).sum().item())
        break
    assert os.wait()[1] == 0
"""


def test_workers_fork_from_a_process_that_attached_lazily(
    client, address, name
):
    _, expected = train(client, name)
    output = subprocess.check_output(
        [*TORCH_PYTHON, "-c", PRELOADED, name],
        env=os.environ | {"PARAMO_ADDRESS": address},
    )
    sums = [float(x) for x in output.split()]
    assert sums == pytest.approx([expected.sum().item()] * 2, abs=1e-5)


@pytest.mark.parametrize(
    "values",
    [
        [
            "a",
            "é",
            "",
            b"\xff",
            None,
            7,
            7.0,
            2**63 + 1,
            True,
            datetime.date.min,
        ],
        np.array([0.1, np.nan], np.float32),
        np.array(["a", "bc"]),
        np.array([2**62 + 1, -3]),
        [],
    ],
)
def test_feature_key_agrees_with_the_scalar_function(values):
    keys = feature_key("c", values)
    assert keys.dtype == torch.int64
    expected = [paramo.feature_key("c", value) for value in values]
    assert keys.numpy().view(np.uint64).tolist() == expected


def test_feature_key_keeps_the_shape():
    assert feature_key("c", ITEMS)[5, 2].equal(feature_key("c", "17"))
    with pytest.raises(TypeError, match="different lengths"):
        feature_key("c", [["a"], ["b", "c"]])


@pytest.mark.parametrize(
    "options",
    [
        {"unknown": "mean"},
        {"deadline": 0},
        {"version": 0},
        {"version": 1.5},
        {"snapshot": ("a", "b"), "version": 1},
    ],
)
def test_bad_options_are_refused_before_connecting(options):
    with pytest.raises(paramo.InvalidArgument, match=next(iter(options))):
        attach(nn.Linear(1, 1), lazy=True, **options)
