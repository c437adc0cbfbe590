"""`paramo table neighbours` against NumPy, and the rows that it downloads."""

import numpy as np
import paramo
import pytest
from support.snapshots import cli, cli_error
from support.storage_cluster import StorageCluster

ROWS = 20_000
TOPK_MAX = 4096


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with StorageCluster(tmp_path_factory.mktemp("neighbours")) as servers:
        servers.start()
        yield servers


@pytest.fixture(scope="module")
def client(servers):
    with paramo.connect(servers.address) as client:
        yield client


def random_rows(count):
    return np.random.default_rng(0).standard_normal((count, 8), np.float32)


def search(servers, *arguments):
    """Returns the command's output, and the number of rows that it pulled."""
    before = servers.metric("server-1", "paramo_pull_rows_total")
    found = cli(servers, "table", "neighbours", *arguments)
    return found, servers.metric("server-1", "paramo_pull_rows_total") - before


def assert_nearest_to_row_0(found, values, k):
    wide = values.astype(np.float64)
    lengths = np.linalg.norm(wide, axis=1)
    keys = np.flatnonzero(lengths)[1:]
    cosines = (wide[keys] * wide[0]).sum(1) / (lengths[keys] * lengths[0])
    order = np.argsort(-cosines, kind="stable")[:k]
    assert [row["key"] for row in found] == keys[order].tolist()
    assert [row["cosine"] for row in found] == pytest.approx(cosines[order])


@pytest.mark.parametrize(("k", "pulled_max"), [
    (10, 100), (TOPK_MAX - 1, TOPK_MAX + 1), (TOPK_MAX, ROWS + 1)])
def test_the_table_is_downloaded_only_for_k_above_the_limit(
        servers, client, name, k, pulled_max):
    values = random_rows(ROWS)
    client.table(name, dim=8).assign(range(ROWS), values)
    found, pulled = search(servers, name, 0, "--k", k)
    assert_nearest_to_row_0(found, values, k)
    assert k < pulled <= pulled_max


@pytest.mark.parametrize("zeros", [3, 100, 5000])
def test_rows_of_zeros_do_not_displace_opposite_rows(servers, client, name,
                                                     zeros):
    values = np.zeros((zeros + 20, 8), np.float32)
    values[0] = 1
    values[-19:] = -abs(random_rows(19))
    client.table(name, dim=8).assign(range(len(values)), values)
    assert_nearest_to_row_0(search(servers, name, 0)[0], values, 10)
    assert search(servers, name, 1) == ([], 1)


def test_equal_rows_come_in_the_order_of_their_keys(servers, client, name):
    values = np.ones((ROWS, 8), np.float32)
    client.table(name, dim=8).assign(range(ROWS), values)
    found, pulled = search(servers, name, 0)
    assert_nearest_to_row_0(found, values, 10)
    assert pulled < TOPK_MAX + 100


@pytest.mark.parametrize("names", [50, 140_000])  # a filter holds 131,072 keys
def test_only_the_names_of_a_column_are_candidates(servers, client, name,
                                                   tmp_path, names):
    values = random_rows(ROWS)
    keys = [paramo.feature_key("item", f"n{i}") for i in range(50)]
    client.table(name, dim=8).assign(
        np.array([*keys, *range(50, ROWS)], np.uint64), values)
    file = tmp_path / "names"
    file.write_text("\n".join(f"n{i}" for i in range(names)))
    found, pulled = search(servers, name, "n0", "--column", "item",
                           "--names", file)
    found = [{**row, "key": int(row["name"][1:])} for row in found]
    assert_nearest_to_row_0(found, values[:50], 10)
    assert pulled <= 51


@pytest.mark.parametrize("k", [10, TOPK_MAX])
def test_a_key_without_a_row_is_refused(servers, client, name, k):
    table = client.table(name, dim=8, admit_after=2)
    table.assign([1, 2], random_rows(2))
    table.push([3], random_rows(1))  # awaits admission
    for key in (3, 4):
        assert f"no row of the table has key {key}" in cli_error(
            servers, "table", "neighbours", name, key, "--k", k)
    error = cli_error(servers, "table", "neighbours", name, "Oslo",
                      "--column", "city", "--k", k)
    assert "value `Oslo` of column `city`" in error


def test_a_dense_tensor_is_refused(servers, client, name):
    client.dense(name, {"w": random_rows(3)})
    assert "is a dense tensor" in cli_error(servers, "table", "neighbours",
                                            f"{name}.w", 0)


def test_a_missing_table_is_reported_on_one_line(servers):
    error = cli_error(servers, "table", "neighbours", "missing", 0)
    assert error.startswith("paramo: no table is named missing;")
    assert error.count("\n") == 1
