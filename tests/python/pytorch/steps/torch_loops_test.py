"""Random training loops give the same weights as in plain PyTorch."""

import copy
import os
import random
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from support.waiting import TIMEOUT

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
nn, optim = torch.nn, torch.optim

STEPS = 6
# A large eps keeps rounding errors in near-zero gradients from growing.
OPTIMIZERS = [
    optim.SGD,
    partial(optim.Adagrad, eps=1e-3),
    partial(optim.SGD, momentum=0.9, weight_decay=0.1),
    partial(optim.RMSprop, eps=1e-2),
    partial(optim.Adagrad, eps=1e-3, maximize=True),
    partial(optim.Adam, eps=1e-3, weight_decay=0.1),
    partial(optim.AdamW, eps=1e-3),
]
FEATURES = ["accumulate", "discard", "clip", "scaler", "schedule", "closure",
            "freeze", "add_group", "modify", "rewind", "warm", "keep_zeros",
            "prefetch"]


class Model(nn.Module):
    def __init__(self, rng):
        super().__init__()
        self.Words = nn.Embedding(12, 3, padding_idx=rng.choice([None, 0, -1]))
        self.bag = nn.EmbeddingBag(
            12, 3, mode=rng.choice(["sum", "mean", "max"]),
            padding_idx=rng.choice([None, 1]),
            # Earlier releases drop the last bag of a matrix with this option.
            include_last_offset=torch.__version__ >= "2.14")
        self.head = nn.Linear(3, 1)
        self.scale = nn.Parameter(torch.tensor(0.7))

    def forward(self, ids):
        weights = ids.flatten() * self.scale / 9
        offsets = torch.arange(len(ids) + self.bag.include_last_offset) * 3
        bags = self.bag(ids.flatten(), offsets,
                        weights if self.bag.mode == "sum" else None)
        hidden = self.Words(ids).sum(1) * self.Words(ids[:, 0]) + self.bag(ids)
        output = self.scale * self.head((hidden + bags).tanh())
        return (output - 1).pow(2).mean()


def train(model, make, features, data, share=slice(None), wrap=None):
    optimizer = make([p for p in model.parameters() if p is not model.scale],
                     lr=0.03)
    if "warm" in features:
        model(data[0, 0]).backward()
        optimizer.step()
        model.zero_grad()
    model.head.requires_grad_("freeze" not in features)
    data, options = data[:, :, share], {}
    if wrap:
        optimizer, options = wrap(model, optimizer), {"examples": data.shape[2]}
    if "add_group" in features:
        optimizer.add_param_group({"params": [model.scale], "lr": 0.01})
    scheduler = optim.lr_scheduler.LambdaLR(
        optimizer, lambda step: step / 3 if "schedule" in features else 1)
    scaler = torch.amp.GradScaler("cpu", enabled="scaler" in features)

    def backward(step):
        if "discard" in features:
            model(data[step, 1]).backward()
        optimizer.zero_grad(set_to_none="keep_zeros" not in features)
        overflow = torch.inf if "scaler" in features and step == 2 else 1
        for ids in data[step, :1 + ("accumulate" in features)]:
            scaler.scale(model(ids) * overflow).backward()
        if wrap and features & {"clip", "scaler"}:
            optimizer.average_gradients(**options)
        if "clip" in features:
            scaler.unscale_(optimizer)
            nn.utils.clip_grad_norm_(optimizer.param_groups[0]["params"], 0.3)

    ahead = optimizer.prefetch if wrap and "prefetch" in features else iter
    for step, _ in enumerate(ahead(data)):
        if "freeze" in features:
            model.head.requires_grad_(step > 0)
            model.bag.requires_grad_(step != 3)
        if "modify" in features:
            model.head.weight.data.mul_(0.9)
        if "rewind" in features and step == 2:
            saved = copy.deepcopy((model.state_dict(), optimizer.state_dict()))
        if "rewind" in features and step == 4:
            model.load_state_dict(saved[0])
            optimizer.load_state_dict(saved[1])
        if "closure" in features and "scaler" not in features:
            optimizer.step(partial(backward, step), **options)
        else:
            backward(step)
            scaler.step(optimizer, **options)
            scaler.update()
        scheduler.step()
    weights = model.state_dict()
    if wrap:
        optimizer.close()
    return weights


# These seeds and worker counts have every optimizer. They also have every
# feature and every mode of the bag, both with one worker and with two.
DEFAULT = {(1, 2), (2, 1), (5, 1), (7, 1), (10, 2), (11, 1), (13, 2)}


@pytest.mark.parametrize(("seed", "workers"), [
    pytest.param(seed, workers, marks=(
        () if (seed, workers) in DEFAULT else pytest.mark.soak))
    for seed in range(int(os.getenv("PARAMO_TORCH_SEEDS", "14")))
    for workers in (1, 2)])
def test_random_loop_matches_pytorch(address, name, seed, workers):
    rng = random.Random(seed)
    torch.manual_seed(seed)
    torch.set_num_threads(1)
    model, data = Model(rng), torch.randint(12, (STEPS, 2, 4, 3))
    features = {feature for feature in FEATURES if rng.random() < 0.5}
    if torch.__version__ < "2.14":  # plain PyTorch may fail in these loops
        if model.bag.mode == "sum":
            features.discard("freeze")
        if "Adagrad" in repr(OPTIMIZERS[seed % len(OPTIMIZERS)]):
            features.discard("add_group")
    loop = (OPTIMIZERS[seed % len(OPTIMIZERS)], features, data)
    print(seed, loop[:2])
    expected = train(copy.deepcopy(model), *loop)

    def work(share):
        with paramo.connect(address) as cluster:
            return train(copy.deepcopy(model), *loop, share, partial(
                remote.distribute, cluster=cluster, name=name, workers=workers,
                sync=paramo.BSP() if workers > 1 or seed % 2 else None,
                timeout=TIMEOUT))

    shares = [slice(None)] if workers == 1 else [slice(1), slice(1, None)]
    with ThreadPoolExecutor() as pool:
        for weights in pool.map(work, shares):
            torch.testing.assert_close(weights, expected, rtol=1e-4, atol=2e-5)
