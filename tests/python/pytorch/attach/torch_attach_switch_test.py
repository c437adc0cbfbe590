"""Switches wait for no request, and each request has one unchanging version."""

import asyncio
import contextlib
import contextvars
import copy
import pickle
import random
import threading
import warnings

import paramo
import pytest
from support.waiting import TIMEOUT, wait_until

torch = pytest.importorskip("torch")

from paramo.torch import DifferenceWarning, attach  # noqa: E402
from support.attached_shop import distribute  # noqa: E402
from support.serving import serve  # noqa: E402
from support.torchscript import HAS_TORCHSCRIPT  # noqa: E402
from torch import nn  # noqa: E402
from torch.testing import assert_close  # noqa: E402

pytestmark = pytest.mark.filterwarnings(
    "ignore:.* has moved; the shape", "ignore:.*weight_norm"
)

IDS, ROWS = torch.arange(6), torch.linspace(-1, 1, 24).view(6, 4)
NEVER, LARGER = 3600, 4  # the last version has a larger vocabulary


class Net(nn.Module):
    """Reaches its tensors in each of the ways that modules do."""

    def __init__(self, words=10):
        super().__init__()
        self.words = nn.Embedding(words, 4)
        self.lstm = nn.LSTM(4, 4)
        self.top = nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4))
        self.head = nn.utils.weight_norm(nn.Linear(4, 4))
        self.scale = nn.Parameter(torch.rand(4))
        self.kept = {"biases": [self.top[0].bias]}
        self.register_buffer("shift", torch.rand(4))

    def forward(self, ids):
        return self.finish(self.top(self.lstm(self.words(ids))[0]))

    def finish(self, x):
        return self.head(x) * self.scale + self.shift + self.kept["biases"][0]


def results(model, top=None):
    with torch.no_grad():
        return (
            model(IDS),
            (top or model.top)(ROWS),
            model.finish(ROWS),
            model.words.weight[:3].clone(),
            [x.clone() for x in model.top.state_dict().values()],
        )


@pytest.fixture(scope="module")
def store(address, tmp_path_factory):
    """Yields the versions, their results, and a serving process."""
    path, expected = tmp_path_factory.mktemp("versions"), {}
    with paramo.connect(address) as cluster:
        for words, count in (10, 3), (20, 1):
            model = Net(words)
            with distribute(model, cluster, "net", existing="reset") as run:
                for _ in range(count):
                    run.zero_grad()
                    model.train()(IDS).square().sum().backward()
                    run.step()
                    model.shift += 1
                    number = run.publish(path).result().number
                    expected[number] = results(model.eval())
    (versions := paramo.Versions("net", path)).promote(1)
    with serve("net", path, "--poll-interval=50ms") as (local, client):
        yield versions, expected, local, client


@pytest.fixture
def follow(store, name):
    """Attaches a model to an alias of its own, which `move` changes."""
    versions, _, _, client = store

    def start(model, number=1, **options):
        def move(number):
            versions.promote(number, name)
            attached.refresh()

        versions.promote(number, name)
        options = {"replicas": client, "refresh_every": NEVER} | options
        attached = attach(
            model, "net", version=name, store=versions.store, **options
        )
        return stack.enter_context(attached), move

    with contextlib.ExitStack() as stack:
        yield start


def test_overlapping_pins_keep_their_versions(store, follow):
    expected, model, graphs = store[1], Net(), []
    attached, move = follow(model)
    own, choices = model.scale, random.Random(0)
    top = torch.compile(
        model.top, backend=lambda x, _: graphs.append(x) or x, fullgraph=True
    )
    pins, newest = [], 1
    for _ in range(40):
        action = choices.choice(["open", "close", "move"])
        if action == "open":
            context = contextvars.Context()
            pin = attached.pin()
            assert context.run(pin.__enter__) == newest
            pins.append((context, pin, newest))
        elif action == "move":
            move(newest := choices.choice([1, 2, 3]))
        elif pins:
            context, pin, _ = pins.pop(choices.randrange(len(pins)))
            context.run(pin.__exit__, None, None, None)
        for context, _, number in pins:
            assert_close(context.run(results, model, top), expected[number])
        with attached.pin():
            assert_close(results(model, top), expected[newest])
    for context, pin, _ in pins:
        context.run(pin.__exit__, None, None, None)
    wait_until(lambda: model.scale is own)
    assert_close(results(model), expected[newest])
    assert len(graphs) == 1


def test_generate_keeps_one_version(store, follow):
    class Writer(Net):
        def generate(self):
            first = self(IDS)
            move(2)
            return first, self(IDS)

    _, move = follow(model := Writer())
    assert_close(model.generate(), (store[1][1][0],) * 2)
    assert_close(model(IDS), store[1][2][0])


def test_copies_during_a_switch_have_the_callers_version(store, follow):
    expected, model = store[1], Net()
    attached, move = follow(model)
    with attached.lock:
        move(2)
        assert attached.version == 1
        assert_close(results(model), expected[1])
        for other in (
            contextvars.Context().run(copy.deepcopy, model.top),
            pickle.loads(contextvars.Context().run(pickle.dumps, model.top)),
        ):
            assert type(other[0]) is nn.Linear
            assert_close(other(ROWS), expected[2][1])
        dense = contextvars.Context().run(attached.dense_part, IDS)
    assert_close(dense(dense.look_up(IDS), (IDS,)), expected[2][0])


def test_a_version_outlasts_writes_and_train_mode(store, follow):
    expected, model = store[1], Net()
    attached, move = follow(model)
    for number in 1, 2, 1:
        move(number)
        model.train()(IDS)
        model.eval().shift = torch.zeros(4)
        model.scale.mul_(2)
        with pytest.warns(DifferenceWarning, match="scale is discarded"):
            assert_close(model(IDS), expected[number][0])
        with attached.pin():
            model.shift.add_(1)
            model.train()(IDS)
        with attached.pin():
            assert_close(results(model.eval()), expected[number])
        model.top[0].weight.data.zero_()
        with pytest.warns(DifferenceWarning, match="top.0.weight is discarded"):
            attached.refresh()
        assert_close(results(model), expected[number])
    model.double()
    move(3)
    assert_close(model(IDS).float(), expected[3][0], atol=1e-4, rtol=1e-4)


@pytest.mark.filterwarnings("ignore:.*torch.jit.script")
def test_a_dense_part_is_still_scripted_and_called_functionally(store, follow):
    follow(model := Net())
    changed = {"1.weight": torch.zeros(4), "1.running_mean": torch.ones(4)}
    found = torch.func.functional_call(model.top, changed, ROWS)
    assert_close(found, model.top[1].bias.expand(6, 4))
    if HAS_TORCHSCRIPT:
        assert_close(torch.jit.script(model.top)(ROWS), store[1][1][1])


def test_a_rollback_that_does_not_fit_stops_the_bad_version(store, follow):
    expected, model = store[1], Net(20)
    attached, move = follow(model, LARGER)
    with pytest.raises(paramo.InvalidArgument, match="words has shape"):
        move(3)
    assert "words has shape" in attached.problem
    with pytest.raises(paramo.FailedPrecondition, match="4 was rolled back"):
        model(IDS)
    move(LARGER)
    assert attached.problem is None
    assert_close(model(IDS), expected[LARGER][0])

    attached, move = follow(model, LARGER, strict=False)
    move(3)
    assert_close(model(IDS), expected[3][0])
    assert model(IDS + 14).isfinite().all()


def test_a_rollback_of_the_served_alias_is_detected(store):
    versions, _, local, client = store
    versions.promote(LARGER)
    local.wait_for(LARGER)
    with attach(model := Net(20), "net", replicas=client) as attached:
        with pytest.warns(RuntimeWarning, match="words has shape"):
            versions.rollback()
            wait_until(lambda: attached.problem)
            attached.close()
        with pytest.raises(paramo.FailedPrecondition, match="rolled back"):
            model(IDS)


class Failing(paramo.Replicas):
    """Raises the errors that `faults` has for a version, each once."""

    faults = {}

    def describe(self, *, version=None, deadline=None):
        if isinstance(version, int) and version in self.faults:
            raise self.faults.pop(version)
        return super().describe(version=version, deadline=deadline)


def test_a_publisher_that_outruns_loading_is_followed(store, follow):
    client = Failing(store[2], deadline=TIMEOUT)
    client.faults = dict.fromkeys([2, 3], paramo.DeadlineExceeded("loading"))
    attached, move = follow(Net(), replicas=client)
    with pytest.raises(paramo.DeadlineExceeded):
        move(2)
    move(3)
    assert attached.version == 2
    attached.refresh()
    assert attached.version == 3


def test_the_refresh_thread_survives_any_error(store, follow, name, caplog):
    client = Failing(store[2], deadline=TIMEOUT)
    client.faults = {2: OSError("no space")}
    with warnings.catch_warnings():
        warnings.simplefilter("error", RuntimeWarning)
        attached, _ = follow(Net(), replicas=client, refresh_every=0.01)
        store[0].promote(2, name)
        wait_until(lambda: attached.version == 2)
    assert "no space" in caplog.text


def test_awaited_calls_keep_their_version_and_deadline(store, follow):
    expected, model, hang = store[1], Net(), threading.Event()
    attached, move = follow(model)

    async def pinned(moved):
        with attached.pin():
            await moved.wait()
            return await attached.call_async(results, model)

    async def serve():
        earlier = asyncio.create_task(pinned(moved := asyncio.Event()))
        with pytest.raises(paramo.DeadlineExceeded):
            await attached.call_async(hang.wait, deadline=0.01)
        move(2)
        assert_close(await attached.call_async(model, IDS), expected[2][0])
        moved.set()
        assert_close(await earlier, expected[1])
        found = await attached.call_async(model.words.topk, ROWS, k=2)
        assert_close(found, model.words.topk(ROWS, 2))

    try:
        asyncio.run(serve())
    finally:
        hang.set()


def test_a_client_awaits_lookups_and_searches(store):
    client, table = store[3], "words.weight"

    async def ask():
        with pytest.raises(paramo.NotFound):
            await client.lookup_async({"none": [1]})
        return await asyncio.gather(
            client.lookup_async({table: range(3)}, version=2),
            client.topk_async(table, ROWS, 2, version=2),
        )

    found, best = asyncio.run(ask())
    assert_close(torch.from_numpy(found.rows[table]), store[1][2][3])
    assert (best.keys == client.topk(table, ROWS, 2, version=2).keys).all()


class Shifted(nn.Linear):
    """Its extra state has a number, a list and a tensor that is no buffer."""

    def __init__(self):
        super().__init__(4, 1)
        self.shift, self.factors, self.offset = 0, [1], torch.zeros(1)

    def forward(self, x):
        return super().forward(x) * self.factors[0] + self.shift + self.offset

    def get_extra_state(self):
        return self.shift, self.factors, self.offset

    def set_extra_state(self, state):
        self.shift, self.factors[:], offset = state
        self.offset.copy_(offset)


def test_each_request_has_the_extra_state_of_its_version(
    cluster, name, tmp_path
):
    def predict():
        return contextvars.Context().run(model, ROWS)

    model, expected = Shifted(), []
    with distribute(model, cluster, name) as run:
        for number in 1, 2:
            model.set_extra_state((number, [-number], torch.rand(1)))
            model(ROWS).sum().backward()
            run.step()
            run.publish(tmp_path).result()
            expected.append(model(ROWS).detach())
    (versions := paramo.Versions(name, tmp_path)).promote(1)
    options = {"version": "production", "store": tmp_path}
    with serve(name, tmp_path, "--poll-interval=50ms") as (_, client):
        options |= {"replicas": client, "refresh_every": NEVER}
        with attach(model := Shifted(), name, **options) as attached:
            with attached.lock:
                versions.promote(2)
                attached.refresh()
                assert_close(model(ROWS), expected[0])
                assert_close(predict(), expected[1])
            wait_until(lambda: vars(model)["shift"] == 2)
            assert_close(predict(), expected[1])
