"""`paramo table import` applies a delta export only to its base."""

import json
import zipfile

import numpy as np
import paramo
import pytest
from support.local_cluster import PatientCluster
from support.snapshots import cli, cli_error, rows, run, table_names

safetensors = pytest.importorskip("safetensors")

SUFFIXES = [".safetensors", ".npz"]


def mainly(suffix):
    """For a test of logic that both formats share: only soak runs both."""
    cases = [pytest.param(x, marks=() if x == suffix else pytest.mark.soak)
             for x in SUFFIXES]
    return pytest.mark.parametrize("export", cases, indirect=True)


@pytest.fixture(scope="session")
def local(local_faults):
    """No test of this file depends on replication."""
    with PatientCluster(servers=1, shards=2, faults=local_faults) as local:
        yield local


@pytest.fixture(scope="module")
def history(cluster, tmp_path_factory):
    """Returns a store with the snapshots v0 to v2, and their rows."""
    store = paramo.SnapshotStore(tmp_path_factory.mktemp("store"))
    table, states = cluster.table("live", dim=1), []
    cluster.table("other", dim=1)
    for version in range(3):
        table.assign([version, 10 + version], [[1], [2]])
        table.delete([9 + version])
        cluster.snapshot(f"v{version}", store, tables=["live", "other"])
        states.append(rows(table))
    return store, states


@pytest.fixture(params=SUFFIXES)
def export(request, history, tmp_path):
    def export(snapshot, since=None, table="live", store=history[0]):
        path = tmp_path / f"{table}-{since}-{snapshot}{request.param}"
        store.export(snapshot, table, path, since=since)
        return path
    return export


def metadata(path):
    if path.suffix == ".npz":
        with np.load(path) as file:
            assert sorted(file) == ["deleted", "keys", "values"]
            return json.loads(file.zip.comment)
    with safetensors.safe_open(path, "numpy") as file:
        return file.metadata()


def test_a_delta_names_its_snapshots(export):
    first, second = metadata(export("v1", "v0")), metadata(export("v2", "v1"))
    assert [second[f"paramo.{key}"] for key in ("table", "since", "snapshot")
            ] == ["live", "v1", "v2"]
    assert first["paramo.snapshot_id"] == second["paramo.since_id"]


def test_deltas_apply_only_in_order(cluster, name, history, export):
    def refusal(path):
        return cli_error(cluster, "table", "import", name, path)

    assert "does not exist; import the export of v0" in refusal(
        export("v1", "v0"))
    assert name not in table_names(cluster)
    table = cluster.table(name, dim=1)
    assert "is empty" in refusal(export("v1", "v0"))
    cli(cluster, "table", "import", name, export("v0"))
    assert "--since v0" in refusal(export("v2", "v1"))
    assert "an export of table live" in refusal(export("v1", "v0", "other"))
    assert rows(table) == history[1][0]
    for new, old in (("v1", "v0"), ("v2", "v1"), ("v2", "v1")):
        result = run(cluster, "table", "import", name, export(new, old))
        assert (result.returncode, result.stderr) == (0, "")
    assert "holds snapshot v2" in refusal(export("v1", "v0"))
    assert rows(table) == history[1][2]
    cli(cluster, "table", "import", name, export("v1", "v0"), "--any-base")
    assert 11 in rows(table)


@mainly(".npz")
def test_a_full_export_over_other_rows_is_no_base(cluster, name, history,
                                                  export):
    def imported(*versions):
        result = run(cluster, "table", "import", name, export(*versions))
        return result.returncode, result.stderr

    assert imported("v0") == imported("v0") == (0, "")
    code, warning = imported("v1")
    assert code == 0 and "keeps 1 row(s) that snapshot v1 does not" in warning
    code, error = imported("v2", "v1")
    assert code == 1 and "had other rows when snapshot v1 was" in error
    cluster.table(name).delete([10])
    assert imported("v1") == imported("v2", "v1") == (0, "")
    assert rows(cluster.table(name)) == history[1][2]


@mainly(".safetensors")
def test_an_interrupted_import_must_be_repeated(cluster, name, export):
    tls_support = pytest.importorskip("support.tls")
    cli(cluster, "table", "import", name, export("v0"))
    ids = {key: int(metadata(export("v1", "v0"))[f"paramo.{key}"], 16)
           for key in ("snapshot_id", "since_id")}
    with tls_support.grpc.insecure_channel(
            cluster.address, [("grpc.enable_http_proxy", 0)]) as connection:
        # The record that an import writes before its first row.
        tls_support.call(connection, "Coordinator/AlterTable", name=name,
                         imported={"table": "live", "snapshot": "v1", **ids})
    assert "unfinished import of snapshot v1" in cli_error(
        cluster, "table", "import", name, export("v2", "v1"))
    cli(cluster, "table", "import", name, export("v1", "v0"))
    cli(cluster, "table", "import", name, export("v2", "v1"))


@mainly(".npz")
def test_a_reused_snapshot_name_is_another_base(cluster, name, export,
                                                tmp_path):
    cli(cluster, "table", "import", name, export("v0"))
    store = paramo.SnapshotStore(tmp_path / "store")
    for snapshot in ("v0", "v1"):
        cluster.snapshot(snapshot, store, tables="live")
    assert "another snapshot of that name" in cli_error(
        cluster, "table", "import", name, export("v1", "v0", store=store))


@mainly(".safetensors")
def test_exports_without_a_base_still_import(cluster, name, history, export,
                                             tmp_path):
    cli(cluster, "table", "import", name, export("v0"))
    old = tmp_path / "old.npz"  # as release 0.2.0 wrote it
    history[0].export("v1", "live", old, since="v0")
    with zipfile.ZipFile(old, "a") as archive:
        archive.comment = b""
    cli(cluster, "table", "import", name, old)
    result = run(cluster, "table", "import", name, export("v2", "v1"))
    assert result.returncode == 0 and "assuming v1" in result.stderr
    assert rows(cluster.table(name)) == history[1][2]


def test_a_damaged_base_is_refused(cluster, name, export):
    path = export("v1", "v0")
    since = metadata(path)["paramo.since_id"].encode()
    path.write_bytes(path.read_bytes().replace(since, b"x" * len(since)))
    assert "paramo.since_id is missing or malformed" in cli_error(
        cluster, "table", "import", name, path)
