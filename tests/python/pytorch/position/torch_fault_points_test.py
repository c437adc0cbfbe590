"""A worker is killed at each fault point of a run in turn."""

import pytest
from support.fault_points import point_names
from support.storage_cluster import StorageCluster

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

from count_machine import Machine  # noqa: E402
from pytorch.fixtures.count_model import WAIT  # noqa: E402

START_POINTS = [x for x in point_names() if x.startswith("run.start.")]
END_POINTS = [x for x in point_names() if x.startswith("run.close.")]
# torch_periodic_test.py covers the last one, which needs a scheduler.
OTHER_POINTS = [*START_POINTS, *END_POINTS, "run.save.extras"]
RUN_POINTS = [
    name
    for name in point_names()
    if name.startswith("run.") and name not in OTHER_POINTS
]
PLAIN = {
    "source": "sampler",
    "staleness": None,
    "accumulate": None,
    "averages": False,
    "workers": 2,
    "epochs": 1,
    "lease": 1.0,
}
# The last words of the points that a placement does not pass.
ABSENT = {
    "bsp": "reducing reduced acknowledged updating updated",
    "hybrid": "claimed",
    "replicate": "pushing sending pushed acknowledged received claimed",
}


@pytest.mark.parametrize("placement", ABSENT)
def test_each_example_is_trained_once(tmp_path, placement):
    absent = ABSENT[placement].split()
    points = [x for x in RUN_POINTS if x.rpartition(".")[2] not in absent]
    actions = [*points, "hurry"]
    store = str(tmp_path / "versions")
    with StorageCluster(tmp_path / "nodes") as nodes:
        nodes.start()
        machine = Machine(
            nodes,
            None,
            seed=0,
            placement=placement,
            examples=600,  # 300 steps, of which a busy machine may need most
            batch=1,
            versions=store,
            **PLAIN,
        )
        machine.steps_max = 2
        machine.run(actions)
        assert machine.log == actions

        # An interrupted publish leaves no version that is incomplete.
        versions = paramo.Versions(machine.program.name, store).list()
        assert versions
        snapshots = paramo.SnapshotStore(versions[0].snapshot_url)
        for version in versions:
            snapshots.verify(version.snapshot)
        with paramo.connect(nodes.address, timeout=WAIT) as cluster:
            last = cluster.models.publish(machine.program.name, store)
        assert last.number > max(x.number for x in versions)


# The hybrid and `replicate` start their dense layers with the same code.
@pytest.mark.parametrize(
    ("placement", "existing"),
    [
        ("bsp", "reset"),
        pytest.param("bsp", "resume", marks=pytest.mark.soak),
        ("hybrid", "reset"),
        pytest.param("hybrid", "resume", marks=pytest.mark.soak),
        pytest.param("replicate", "reset", marks=pytest.mark.soak),
        ("replicate", "resume"),
    ],
)
def test_a_label_applies_existing_once(tmp_path, placement, existing):
    """Each start point interrupts a new run, which later restarts again."""
    actions = [x for point in START_POINTS for x in (point, "preempt_all")]
    actions[-1:] = END_POINTS  # they restart the last run
    fields = {"placement": placement, "run": "first", "existing": existing}
    fields |= {"examples": 72, "batch": 1}  # two blocks of dense counters
    with StorageCluster(tmp_path) as nodes:
        nodes.start()
        machine = Machine(nodes, None, 0, **fields, **PLAIN)
        machine.steps_max = 2
        machine.run(actions)
        assert machine.log == actions
        with paramo.connect(nodes.address, timeout=WAIT) as cluster:
            runs = cluster.models.show(machine.program.name)["runs"]
    assert [x["finished"] for x in runs] == [True] * (1 + len(START_POINTS))
