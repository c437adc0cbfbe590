"""A worker is killed at each point of a step, a save and a publish in turn."""

import pytest
from support.fault_points import point_names
from support.storage_cluster import StorageCluster

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

from count_machine import Machine  # noqa: E402
from count_model import WAIT  # noqa: E402

RUN_POINTS = [name for name in point_names() if name.startswith("run.")]
# The last words of the points that a placement does not pass.
ABSENT = {
    "bsp": "reducing reduced acknowledged updating updated",
    "hybrid": "claimed",
    "replicate": "pushing pushed acknowledged received claimed",
}


@pytest.mark.parametrize("placement", ABSENT)
def test_each_example_is_trained_once(tmp_path, placement):
    absent = ABSENT[placement].split()
    points = [x for x in RUN_POINTS if x.rpartition(".")[2] not in absent]
    store = str(tmp_path / "versions")
    with StorageCluster(tmp_path / "nodes") as nodes:
        nodes.start()
        machine = Machine(
            nodes,
            None,
            seed=0,
            placement=placement,
            source="sampler",
            staleness=None,
            accumulate=None,
            averages=False,
            workers=2,
            examples=3600,
            epochs=1,
            lease=1.0,
            versions=store,
        )
        machine.run(points)
        assert machine.log == points

        # An interrupted publish leaves no version that is incomplete.
        versions = paramo.Versions(machine.program.name, store).list()
        assert versions
        snapshots = paramo.SnapshotStore(versions[0].snapshot_url)
        for version in versions:
            snapshots.verify(version.snapshot)
        with paramo.connect(nodes.address, timeout=WAIT) as cluster:
            last = cluster.models.publish(machine.program.name, store)
        assert last.number > max(x.number for x in versions)
