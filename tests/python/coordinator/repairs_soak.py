"""Eight servers with default settings train 10^7 keys through three failures.

Each key occurs once in an epoch, so its row counts its gradients. Run pytest
with -s to see the bytes that each failure copied.
"""

import time

import numpy as np
from support.processes import Processes, frozen
from support.storage_cluster import StorageCluster
from support.waiting import wait_until

import paramo
from paramo.local import binary

EXAMPLES, COLUMNS, DIM, EPOCHS, SERVERS = 500_000, 20, 8, 4, 8
KEYS = EXAMPLES * COLUMNS
# The mean over the embeddings and the weights, each with its key.
PUSHED_ROW_BYTES = ((8 + 4 * DIM) + (8 + 4)) / 2


def write_job(root):
    names = [f"c{i}" for i in range(COLUMNS)]
    for file, examples in ("train.csv", EXAMPLES), ("test.csv", 100):
        with open(root / file, "w") as out:
            print("label", *names, sep=",", file=out)
            for i in range(examples):
                out.write(f"{i % 2}{f',v{i}' * COLUMNS}\n")
    (root / "job.yaml").write_text(f"""
job: big
workers: 2
epochs: {EPOCHS}
data: {{format: csv, file: train.csv, test_file: test.csv, label: label,
       categorical: [{", ".join(names)}], global_batch: 2000}}
model: {{kind: deepfm, dim: {DIM}, hidden: [8]}}
optimizer: {{rule: adagrad, lr: 0.01}}
""")


def total(nodes, metric, without=None):
    return sum(nodes.metric(x, metric) for x in nodes.servers if x != without)


def copied_mb(nodes, without=None):
    """Returns the megabytes sent from logs, and as checkpoints."""
    name = 'paramo_copied_bytes_total{{reason="{}",source="{}"}}'.format
    return sum(
        np.array(
            [
                total(nodes, name(reason, source), without) / 1e6
                for source in ("log", "checkpoint")
            ]
        )
        for reason in ("repair", "move")
    )


def pushed_rows(nodes, without=None):
    return total(nodes, "paramo_push_rows_total", without)


def report(event, nodes, before, missed_rows):
    began = time.monotonic()
    lacking = "paramo_coordinator_shards_under_replicated"
    wait_until(lambda: not nodes.metric("coordinator", lacking), 0.1)
    seconds = time.monotonic() - began
    nodes.settle()
    log, checkpoints = copied_mb(nodes) - before
    missed = missed_rows * PUSHED_ROW_BYTES / (SERVERS - 1) / 1e6
    peak = max(nodes.proc(x, "status", "VmHWM") for x in nodes.servers) / 1024
    print(
        f"{event}: missed {missed:.0f} MB; copied {log:.0f} MB of log and "
        f"{checkpoints:.0f} MB of checkpoints; in sync after {seconds:.1f} s; "
        f"peak memory {peak:.0f} MiB"
    )
    return checkpoints


def test_training_continues_and_little_is_copied(tmp_path):
    write_job(tmp_path)
    nodes = StorageCluster(
        tmp_path, servers=SERVERS, shards=0, failure_timeout=None
    )
    with nodes, Processes() as others:
        nodes.start()
        command = [binary("paramo-worker"), "--job=job.yaml"]
        workers = [
            others.start(
                [*command, f"--address={nodes.address}"],
                cwd=tmp_path,
                log=tmp_path / f"worker-{i}.out",
            )
            for i in range(2)
        ]

        def has_all_keys():
            assert all(worker.poll() is None for worker in workers)
            return pushed_rows(nodes) > 4 * KEYS  # two tables, two replicas

        wait_until(has_all_keys, 1)

        before, rows = copied_mb(nodes), pushed_rows(nodes, "server-1")
        with frozen(nodes.processes["server-1"].pid):
            time.sleep(10)  # the length of the fault
        rows = pushed_rows(nodes, "server-1") - rows
        copies = report("a pause of 10 s", nodes, before, rows)

        nodes.kill("server-2")
        before = copied_mb(nodes, "server-2")
        rows = pushed_rows(nodes, "server-2")
        time.sleep(15)
        nodes.start()
        rows = pushed_rows(nodes, "server-2") - rows
        copies += report("a crash for 15 s", nodes, before, rows)

        assert all(worker.poll() is None for worker in workers)
        nodes.kill()
        nodes.start()
        copies += report("a crash of the cluster", nodes, 0, 0)

        assert [worker.wait() for worker in workers] == [0, 0]
        with paramo.connect(nodes.address) as client:
            batches = client.table("big.key_rows").scan(state=True)
            counts = [x.state["count"] for x in batches]
            assert sum(map(len, counts)) == KEYS
            assert all((x == EPOCHS).all() for x in counts)
        assert copies < 100  # a server holds about 360 MB
