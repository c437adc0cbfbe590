"""The initializers with bounds, from a table's creation to serving."""

from statistics import NormalDist

import numpy as np
import pytest
from numpy.testing import assert_array_equal
from support.serving import release, serve
from support.snapshots import cli, cli_error, run
from support.versions import describe

import paramo

KEYS = np.arange(2000, dtype=np.uint64)
INITIALIZERS = {
    "uniform:-0.25,1": paramo.UniformRange(low=-0.25, high=1),
    "truncated-normal:1,2,0.5,4": paramo.TruncatedNormal(
        mean=1, std=2, low=0.5, high=4
    ),
}


@pytest.mark.parametrize("spelling", INITIALIZERS)
def test_rows_have_the_distribution(cluster, name, spelling):
    init = INITIALIZERS[spelling]
    table = cluster.table(name, 32, init=init, seed=1)
    values = np.sort(table.pull(KEYS), axis=None).astype(float)
    assert init.low <= values[0] and values[-1] <= init.high
    is_normal = isinstance(init, paramo.TruncatedNormal)
    cdf = np.vectorize(NormalDist(1, 2).cdf if is_normal else float)
    ranks = (cdf(values) - cdf(init.low)) / (cdf(init.high) - cdf(init.low))
    # Kolmogorov and Smirnov's bound, at a significance of 0.001.
    distance = np.abs(ranks - np.linspace(0, 1, len(ranks))).max()
    assert distance < 1.95 / np.sqrt(len(ranks))


@pytest.mark.parametrize("spelling", INITIALIZERS)
def test_the_command_creates_the_same_table(cluster, name, spelling):
    cli(cluster, "table", "create", name, "--dim=4", f"--init={spelling}")
    assert spelling in run(cluster, "table", "describe", name).stdout
    cluster.table(name, 4, init=INITIALIZERS[spelling])
    other = type(INITIALIZERS[spelling])(
        **vars(INITIALIZERS[spelling]) | {"high": 9}
    )
    with pytest.raises(paramo.SchemaMismatch, match=r"initializer\.high"):
        cluster.table(name, 4, init=other)


def test_bad_bounds_are_refused(cluster, name):
    assert "must be below high" in cli_error(
        cluster, "table", "create", name, "--dim=4", "--init=uniform:1,0"
    )
    with pytest.raises(paramo.InvalidArgument, match="almost none"):
        cluster.table(name, 4, init=paramo.TruncatedNormal(0, 1, 5, 6))


def test_serving_computes_missing_rows_as_training_does(
    cluster, name, tmp_path
):
    tables = [
        cluster.table(f"{name}.t{i}", 32, init=init)
        for i, init in enumerate(INITIALIZERS.values())
    ]
    describe(cluster, name, *(table.name for table in tables))
    release(cluster, name, tmp_path)
    with serve(name, tmp_path) as (_, client):
        served = client.lookup({table.name: KEYS for table in tables})
    for table in tables:
        assert not served.found[table.name].any()
        assert_array_equal(served.rows[table.name], table.pull(KEYS))
