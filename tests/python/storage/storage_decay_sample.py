"""Sample tables with the rules and rule parameters that release 0.5.0 added.

Committed archives depend on everything defined here.
"""

import numpy as np
from support.jobs import cli
from support.waiting import TIMEOUT

import paramo

LR, DECAY, INITIAL_SUM = 0.1, 0.25, 0.5
RULES = {
    "decay_sgd": paramo.SGD(lr=LR, weight_decay=DECAY),
    "decay_adagrad": paramo.Adagrad(
        lr=LR, weight_decay=DECAY, initial_accumulator_value=INITIAL_SUM
    ),
    "decay_rowwise_adam": paramo.PartialRowwiseAdam(lr=LR, weight_decay=DECAY),
    "decay_altered": paramo.SGD(lr=LR),  # gets its decay before step 2
}
NAMES = set(RULES)
KEYS, DIM = np.arange(6), 3
STEPS = 2


def write_stored(cluster):
    cluster.start()
    with paramo.connect(cluster.address, timeout=TIMEOUT) as client:
        for name, rule in RULES.items():
            client.table(name, DIM, rule=rule, init=paramo.Constant(1))
        _push(client, 1)
    cluster.stop()


def write_logged(client):
    flag = f"--param=weight_decay={DECAY}"
    cli(client.address, "table", "alter", "decay_altered", flag)
    _push(client, 2)


def check(client):
    """Checks the values, then the rules' state through one more step."""
    check_values(client, STEPS)
    _push(client, STEPS + 1)
    check_values(client, STEPS + 1)


def check_values(client, steps):
    for name, want in _expected(steps).items():
        found = client.table(name).pull(KEYS)
        np.testing.assert_allclose(found, want, atol=1e-5, err_msg=name)


def _gradient(step):
    cells = np.arange(len(KEYS) * DIM).reshape(len(KEYS), DIM)
    return ((cells * 5 + step * step * 3) % 11 - 4.5) / 4


def _push(client, step):
    for name in RULES:
        client.table(name).push(KEYS, _gradient(step).astype(np.float32))


def _expected(steps):
    """Returns the values after `steps` pushes, by docs/reference/rules.md."""
    sgd = adagrad = adam = altered = 1.0
    squares, m, v = INITIAL_SUM, 0.0, 0.0
    for t in range(1, steps + 1):
        g = _gradient(t)
        sgd = sgd - LR * (g + DECAY * sgd)
        altered = altered - LR * (g + (DECAY * altered if t > 1 else 0))
        decayed = g + DECAY * adagrad
        squares = squares + decayed * decayed
        adagrad = adagrad - LR * decayed / (np.sqrt(squares) + 1e-10)
        m = 0.9 * m + 0.1 * g
        v = 0.999 * v + 0.001 * (g * g).mean(1, keepdims=True)
        update = m / (1 - 0.9**t) / (np.sqrt(v / (1 - 0.999**t)) + 1e-8)
        adam = (1 - LR * DECAY) * adam - LR * update
    return dict(zip(RULES, (sgd, adagrad, adam, altered), strict=True))
