"""What release 0.10.0 stored with features that later releases lack.

The archive has the data directories of one cluster, with:

- `finished`, an `ftrl` model of a job file with `version: 1`, which
  `monday.npz` also holds; `finished.yaml` is its job of the next day;
- `stopped`, such a job that SIGTERM stopped in the middle;
- `clinics`, a federation with key version 1, after the first of two rounds;
- the tables `item` and `user` of `EmbeddingBags(seed=7)`, after one step on the
  keys 1 and 2; `bags.npz` has their rows 0 to 5.

NAME.npz is the model that the release got by running NAME.yaml from that state,
and `clinics.txt` has that federation's scores of `monday.csv`.
"""

import contextlib
import re
from pathlib import Path

import numpy as np
import pytest
import released_worker as worker
from archives import unpacked_cluster
from support import worker_runs
from support.waiting import TIMEOUT

import paramo

pytestmark = pytest.mark.in_memory


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """Also takes the upgrade step of the job files."""
    root = tmp_path_factory.mktemp("retired")
    with (
        unpacked_cluster("1a8d40d2", "retired", root),
        contextlib.chdir(root),
        worker.cluster_in(root) as nodes,
    ):
        for job in root.glob("*.yaml"):
            job.write_text(re.sub(r"^version: \d\n", "", job.read_text()))
        worker.separate_test_file("finished")
        worker.separate_test_file("clinics")
        nodes.start()
        yield nodes


@pytest.mark.parametrize("name", ["finished", "stopped"])
def test_ftrl_of_version_1_trains_on_as_in_its_release(nodes, name):
    worker.train(nodes, name, "--save-weights=new.npz")
    worker.assert_same_weights("new.npz", f"{name}.npz")


def test_a_file_with_ftrl_of_version_1_trains_on(nodes):
    flags = "--load-weights=monday.npz", "--save-weights=new.npz"
    worker_runs.run("--job=finished.yaml", "--reference", *flags)
    worker.assert_same_weights("new.npz", "finished.npz")


def test_a_federation_keeps_its_key_function(nodes):
    """Key version 2 would give the category `7.0` the key of `7`."""
    job = "--job=clinics.yaml", f"--address={nodes.address}"
    with worker_runs.started(*job, "--save-weights=new.npz") as owner:
        # Until the owner has added the second round, a site finds no work.
        assert any("expects 1 sites" in line for line in owner.stderr)
        worker_runs.run(*job, "--site=north")
        worker_runs.finish(owner)
    wanted = np.array(Path("clinics.txt").read_text().split(), float)
    for file in "new.npz", "clinics.npz":
        scores = worker_runs.predict("monday.csv", f"--load-weights={file}")
        np.testing.assert_allclose(scores, wanted, atol=1e-5)


def test_the_tables_of_embedding_bags_keep_their_seeds(nodes):
    torch = pytest.importorskip("torch")
    from paramo.torch import EmbeddingBag, distribute

    stored = {x: torch.tensor(rows) for x, rows in np.load("bags.npz").items()}
    options = {"rule": paramo.Adagrad(lr=0.1), "init": paramo.Normal(1)}
    options |= {"mode": "sum", "existing": "resume"}
    ids = torch.arange(6)[:, None]
    with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
        model = torch.nn.ModuleDict(
            {
                name: EmbeddingBag(
                    None, 3, name=name, cluster=client, **options
                )
                for name in stored
            }
        )
        plain = torch.optim.Adagrad(model.parameters(), lr=0.1)
        with distribute(model, plain, client, name="bags") as optimizer:
            rows = {name: bag(ids) for name, bag in model.items()}
            torch.testing.assert_close(rows, stored)
            sum(x[0].sum() for x in rows.values()).backward()
            optimizer.step()
        for name, wanted in stored.items():
            wanted[0] -= 0.1  # the first step of Adagrad equals its rate
            found = client.table(name).pull(np.arange(6))
            np.testing.assert_allclose(found, wanted, atol=1e-5)
