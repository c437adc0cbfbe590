"""A worker of release 0.4.0 and a current one train in one hybrid group.

The earlier worker runs that release's Python package, from the repository's
history, on the current native module. Only its private functions for lookups,
which that module no longer has, are replaced.
"""

import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import paramo
import pytest
from paramo import _core

torch = pytest.importorskip("torch")
from support import replicas  # noqa: E402

RELEASE, PACKAGE = "97d8b3fd", "client/python/paramo"
LENGTHS = 4, 6  # of the members' loaders, so that the first sits out steps


def work(address, name, member):
    """Returns the model's state, and the optimizer."""
    model = replicas.Net()
    with paramo.connect(address) as cluster:
        options = {"name": name, "workers": 2}
        optimizer, scheduler = replicas.wrap(model, cluster, True, **options)
        with optimizer:
            for _ in optimizer.batches(range(LENGTHS[member])):
                batch = replicas.batch_of(optimizer.steps, member)
                optimizer.zero_grad()
                optimizer.weigh(len(batch[0]))
                model(batch).backward()
                optimizer.step()
                scheduler.step()
        return dict(model.state_dict()), optimizer


class Plan(np.ndarray):
    """Distinct keys, with the index `inverse` of each id."""


class EarlierLookups:
    """Serves one call of an `nn.Embedding`, with a plain pull."""

    def __init__(self, _cluster, tables, ids, *_):
        [table], [own] = tables, ids
        keys, inverse = np.unique(own, return_inverse=True)
        self._plan = keys.view(np.uint64).view(Plan)
        self._plan.inverse = inverse
        self._rows = np.empty((len(keys), table.info["dim"]), np.float32)
        self.part = table, self._plan, self._rows

    def layout(self):
        plan = self._plan
        return [(plan, len(plan))], bytearray(plan), self._rows


def replace_private_functions():
    from paramo.torch.step.lookup import Lookups

    def pool(items):
        for plan, rows, _, out in items:
            out[:] = rows[plan.inverse]

    def sum_gradients(items):
        for plan, _, _, grads, sums in items:
            sums[:] = 0
            np.add.at(sums, plan.inverse, grads)

    _core.Lookups, _core.pool = EarlierLookups, pool
    _core.sum_gradients = sum_gradients
    Lookups.part = lambda self: self._core.part


@pytest.fixture(scope="module")
def released_path(tmp_path_factory):
    """Returns the PYTHONPATH of the earlier worker."""
    folder, tests = (
        tmp_path_factory.mktemp("release"),
        Path(__file__).parents[1],
    )
    command = ["git", "-C", tests.parents[1], "archive", RELEASE, PACKAGE]
    archive = subprocess.run(command, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip("the release's sources need a full git clone")
    subprocess.run(["tar", "-xC", folder], input=archive.stdout, check=True)
    for library in Path(_core.__file__).parent.glob("*.so"):
        (folder / PACKAGE / library.name).symlink_to(library)
    return f"{(folder / PACKAGE).parent}:{tests}"


@pytest.mark.parametrize(
    "released", [0, pytest.param(1, marks=pytest.mark.soak)]
)
def test_both_workers_end_with_the_result_of_pytorch(
    address, name, tmp_path, released_path, released
):
    result = tmp_path / "state.pt"
    command = [sys.executable, __file__, address, name, str(released), result]
    with subprocess.Popen(
        command, env=os.environ | {"PYTHONPATH": released_path}
    ) as process:
        try:
            own, optimizer = work(address, name, 1 - released)
            assert process.wait(replicas.WAIT) == 0
        finally:
            process.kill()
    assert replicas.member_of(optimizer).has_released_peer
    expected = replicas.reference(True, [[0, 1]] * 4 + [[1]] * 2)
    states = own, torch.load(result, weights_only=True)
    replicas.assert_matches(states, expected)


if __name__ == "__main__":
    replace_private_functions()
    *arguments, member, path = sys.argv[1:]
    torch.save(work(*arguments, int(member))[0], path)
