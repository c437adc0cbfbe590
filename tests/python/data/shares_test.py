"""Workers that each read their share of the files (docs/train/data.md)."""

import json
import os
import random
import re
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path

import numpy as np
import pytest
from support.local_cluster import PatientCluster
from support.processes import spawn
from support.snapshots import table_names
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

ROWS = 30_000
TRAINING_ROWS = 28_501  # the others are held out
RELEASED_TRAINING_ROWS = 28_480  # in jobs up to release 0.3.0
# A shell's counters include those of the child that it has waited for.
METER = ("sh", "-c", '"$@"; status=$?; cat /proc/$$/io; exit $status', "sh")


class Job:
    """A job file, 6 MB of examples sorted by label, and worker processes."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.workers: list[subprocess.Popen[bytes]] = []
        self.file = root / "data" / "a.csv"
        self.file.parent.mkdir()
        rows = (
            f"{2 * i // ROWS},id{i},{i % 97 + i // 500},{i % 13},{'x' * 180}\n"
            for i in range(ROWS)
        )
        self.file.write_text("y,id,price,ad,note\n" + "".join(rows))

    def write(self, name: str, workers: int, data: dict, **keys) -> None:
        spec = {
            "version": 3,
            "job": name,
            "epochs": 1,
            "workers": workers,
            "data": {"format": "csv", "file": "data", "label": "y"} | data,
            "model": {"kind": "logistic"},
            "optimizer": {"rule": "adagrad", "lr": 0.1},
        }
        (self.root / "job.yaml").write_text(json.dumps(spec | keys))

    def write_counting(self, **keys) -> None:
        """Gives every example a row of its own, which counts its updates."""
        data = {"categorical": ["id"], "global_batch": 192}
        self.write("once", 3, data, **keys)

    def start(self, count: int, *flags: str, launcher: tuple = METER) -> list:
        for _ in range(count):
            command = [binary("paramo-worker"), "--job=job.yaml", *flags]
            self.workers.append(
                spawn(
                    [*launcher, *command],
                    cwd=self.root,
                    log=self.root / f"{len(self.workers)}.log",
                    start_new_session=True,
                )
            )
        return self.workers[-count:]

    def finish(self, workers: list, status: int = 0) -> list[str]:
        """Returns the logs."""
        statuses = [worker.wait(TIMEOUT) for worker in workers]
        logs = [
            (self.root / f"{self.workers.index(worker)}.log").read_text()
            for worker in workers
        ]
        assert statuses == [status] * len(workers), logs
        return logs

    def fractions_read(self, logs: list[str]) -> list[float]:
        size = self.file.stat().st_size
        return [int(re.search(r"rchar: (\d+)", x)[1]) / size for x in logs]


@pytest.fixture
def job(tmp_path):
    job = Job(tmp_path)
    yield job
    for worker in job.workers:
        if worker.poll() is None:
            os.killpg(worker.pid, 9)
            worker.wait()


@pytest.fixture
def empty():
    """A cluster of one shard, where a killed worker's push is whole or lost."""
    with PatientCluster(shards=1) as local, paramo.connect(local) as other:
        yield other


def count_updates(cluster: paramo.Cluster) -> list[int]:
    names = {"once.weight", "once.key_rows"} & set(table_names(cluster))
    if not names:
        return []
    batches = cluster.table(names.pop()).scan(state=True)
    return [n for _, _, state in batches for n in state["count"].tolist()]


@pytest.mark.parametrize(
    "keys",
    [
        {},
        {"sync": "ssp:2"},
        {"strategy": "hybrid", "model": {"kind": "deepfm", "hidden": [4]}},
    ],
    ids=["bsp", "ssp", "hybrid"],
)
def test_four_workers_each_read_a_quarter(job, cluster, name, keys):
    data = {"numeric": ["price"], "categorical": ["ad"], "scaling": "standard"}
    job.write(name, 4, data | {"global_batch": 1024}, epochs=2, **keys)
    flags = f"--address={cluster.address}", "--save-weights=cluster.npz"
    fractions = job.fractions_read(job.finish(job.start(4, *flags)))
    assert all(0.2 < fraction < 0.4 for fraction in fractions), fractions
    assert f"{name}.survey" not in table_names(cluster)
    if "sync" in keys:
        return
    job.finish(job.start(1, "--reference", "--save-weights=alone.npz"))
    trained, expected = (
        np.load(job.root / f"{x}.npz") for x in ("cluster", "alone")
    )
    assert [x for x in trained.files if "last_use" not in x] == expected.files
    for key in expected.files:
        if trained[key].dtype == np.float32:
            np.testing.assert_allclose(trained[key], expected[key], atol=1e-3)
        elif key != "history":  # which holds floats as bytes
            np.testing.assert_array_equal(trained[key], expected[key])


@pytest.mark.leases_expire
def test_each_example_once_through_a_kill_and_a_restore(job, empty):
    seed = int(os.environ.get("PARAMO_SEED", "44"))
    print(f"PARAMO_SEED={seed}")
    draw = random.Random(seed)
    job.write_counting(model={"kind": "deepfm"})
    address = f"--address={empty.address}"
    others = job.start(2, address)
    (victim,) = job.start(1, address, "--slow-factor=1000", launcher=())
    rows = draw.randrange(1, 600)
    wait_until(lambda: len(count_updates(empty)) >= rows)
    empty.snapshot("mid", job.root / "store")
    rows += draw.randrange(600)
    wait_until(lambda: len(count_updates(empty)) >= rows)
    victim.kill()
    job.finish(others)
    assert count_updates(empty) == [1] * TRAINING_ROWS

    empty.delete_job("once")
    for table in table_names(empty):
        empty.drop(table)
    empty.restore("mid", job.root / "store")
    assert 0 < len(count_updates(empty)) < TRAINING_ROWS
    extra = job.file.with_name("b.csv")
    extra.write_text("y,id\n1,new\n")
    (log,) = job.finish(job.start(1, address), status=1)
    assert re.search("started with 1 file of .* finds 2 files", log)
    extra.unlink()
    fractions = job.fractions_read(job.finish(job.start(3, address)))
    assert max(fractions) < 0.5, fractions
    assert count_updates(empty) == [1] * TRAINING_ROWS


def stored_schema(cluster, name):
    """Reads the table as docs/formats/model.md describes it."""
    table = cluster.table(name)
    area, count = map(int, table.pull([0])[0, :2])
    rows = table.pull([(area << 32) + row for row in range(count)])
    raw = rows.astype("<u4").view(np.uint8).reshape(-1, 4)[:, :3]
    return json.loads(raw.tobytes().rstrip(b"\0"))


def test_the_share_of_a_worker_that_fails_in_the_survey_is_taken(job, empty):
    job.write_counting()
    address = f"--address={empty.address}"
    copy = job.root / "copy"
    shutil.copytree(job.file.parent, copy / "data")
    shutil.copy(job.root / "job.yaml", copy)
    victim = job.start(1, address, launcher=("env", "--chdir=copy"))
    wait_until(lambda: "joined job" in (job.root / "0.log").read_text())
    shutil.rmtree(copy / "data")
    job.finish(job.start(2, address))
    assert "a.csv" in job.finish(victim, status=1)[0]
    assert count_updates(empty) == [1] * TRAINING_ROWS

    # Release 0.3.0 stored the schema of the same job.
    written = stored_schema(empty, "once.schema")
    compat = Path(__file__).parents[2] / "compat"
    with tarfile.open(compat / "d2cd986c-job.tar.xz") as archive:
        archive.extractall(job.root)
    empty.restore("mid", job.root / "store", overwrite=True)
    defaults = {"data.scaling": "standard", "data.delimiters": ",;\t|\x01"}
    released = stored_schema(empty, "once.schema")
    assert written.items() >= (released | defaults).items()


def test_a_job_of_release_0_2_0_resumes_with_each_example_once(job, empty):
    """The archive is a snapshot of this job after a few rounds."""
    job.write_counting()
    compat = Path(__file__).parents[2] / "compat"
    with tarfile.open(compat / "a2f3b90-job.tar.xz") as archive:
        archive.extractall(job.root)
    empty.restore("mid", job.root / "store")
    assert 0 < len(count_updates(empty)) < RELEASED_TRAINING_ROWS
    job.finish(job.start(3, f"--address={empty.address}"))
    assert count_updates(empty) == [1] * RELEASED_TRAINING_ROWS


def write_unfinished_job(directory):
    """Writes the contents of a -job archive, for compat/record_data.py."""
    with (
        tempfile.TemporaryDirectory() as root,
        PatientCluster(shards=1) as local,
        paramo.connect(local) as cluster,
    ):
        job = Job(Path(root))
        job.write_counting()
        flags = f"--address={cluster.address}", "--slow-factor=1000"
        workers = job.start(3, *flags, launcher=())
        try:
            wait_until(lambda: len(count_updates(cluster)) >= 500)
            cluster.snapshot("mid", directory / "store")
        finally:
            for worker in workers:
                worker.kill()
                worker.wait()


@pytest.mark.parametrize(
    "release, rows",
    [
        ("d2cd986c", RELEASED_TRAINING_ROWS),
        ("97d8b3fd", TRAINING_ROWS),
        ("c5e0233e", TRAINING_ROWS),
        ("236a64cd", TRAINING_ROWS),
        ("eea50de8", TRAINING_ROWS),
        ("5ddf7912", TRAINING_ROWS),
        ("57b2a58d", TRAINING_ROWS),
        ("1a8d40d2", TRAINING_ROWS),
        ("52d45c07", TRAINING_ROWS),
    ],
)
def test_a_released_job_resumes_with_its_survey(job, empty, release, rows):
    """The archive is a snapshot of this job after a few rounds."""
    job.write_counting()
    compat = Path(__file__).parents[2] / "compat"
    with tarfile.open(compat / f"{release}-job.tar.xz") as archive:
        archive.extractall(job.root)
    empty.restore("mid", job.root / "store")
    assert 0 < len(count_updates(empty)) < rows
    logs = job.finish(job.start(3, f"--address={empty.address}"))
    assert max(job.fractions_read(logs)) < 0.5
    assert not any("has no schema" in log for log in logs)
    assert count_updates(empty) == [1] * rows
    assert "once.survey" not in table_names(empty)


def test_a_restored_job_does_not_resume_without_its_tables(job, empty):
    """The snapshot is from the middle of the first data shard."""
    data = {"categorical": ["id"], "batches_per_data_shard": 65_536}
    job.write("once", 1, data | {"global_batch": 1}, epochs=1000)
    (worker,) = job.start(1, f"--address={empty.address}", launcher=())
    wait_until(lambda: count_updates(empty))
    empty.snapshot("mid", job.root / "store")
    worker.terminate()
    job.finish([worker], status=1)
    empty.delete_job("once")
    empty.restore("mid", job.root / "store", overwrite=True)
    empty.drop("once.weight")
    (log,) = job.finish(job.start(1, f"--address={empty.address}"), status=1)
    assert "its table once.weight is gone" in log


def test_a_bad_row_is_reported_and_can_be_corrected(job, address, name):
    job.write(name, 2, {"numeric": ["price"], "global_batch": 1024})
    good = job.file.read_text()
    job.file.write_text(good.replace("id20000,", "id20000,$"))
    for log in job.finish(job.start(2, f"--address={address}"), status=1):
        assert "a.csv:20002: `$" in log
    job.file.write_text(good)
    job.finish(job.start(2, f"--address={address}"))
