"""Runs outlast a coordinator that is killed, frozen or cut off."""

import contextlib
import functools
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait

import paramo
import pytest
from support.jobs import add_one, counters, summary
from support.processes import frozen
from support.relay import Relay
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT, wait_until

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from pytorch.fixtures.placed_model import (  # noqa: E402
    BATCHES,
    PLACEMENTS,
    Trainer,
)

# The outage is longer than the deadline of a call, and than a default lease.
DEADLINE, OUTAGE = 3, 4
RUNS = {
    "servers": (1, PLACEMENTS["servers"]),
    "async": (1, functools.partial(remote.distribute, sync=paramo.Async())),
    "external": (1, functools.partial(remote.distribute, dense="external")),
    "job": (2, PLACEMENTS["job"]),
    "hybrid": (2, PLACEMENTS["hybrid"]),
    "replicate": (2, PLACEMENTS["replicate"]),
}


class Site(contextlib.ExitStack):
    """A cluster whose server and clients reach the coordinator by a relay."""

    def __init__(self, root):
        super().__init__()
        self.nodes = nodes = self.enter_context(StorageCluster(root))
        nodes.start_coordinator("--shards=4")
        self._relay = self.enter_context(Relay(nodes.address))
        self.address = nodes.coordinator_route = self._relay.address
        nodes.start_servers()

    def connect(self):
        return paramo.connect(self.address, timeout=TIMEOUT, deadline=DEADLINE)

    @contextlib.contextmanager
    def outage(self, kind):
        with contextlib.ExitStack() as stack:
            if kind == "killed":
                self.nodes.kill("coordinator")
                stack.callback(self.nodes.start_coordinator, "--shards=4")
            elif kind == "frozen":
                pid = self.nodes.processes["coordinator"].pid
                stack.enter_context(frozen(pid))
            else:
                self._relay.set_up(False)
                stack.callback(self._relay.set_up, True)
            yield


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("outage")) as site:
        yield site


@pytest.mark.parametrize("kind", ["killed", "frozen", "cut"])
def test_an_outage_ends_no_run(site, kind, tmp_path):
    """During it, runs step, save, publish, finish and start."""
    count = sum(workers for workers, _ in RUNS.values())
    meet = threading.Barrier(count + 3, timeout=TIMEOUT).wait

    def start(client, placement, name):
        workers, wrap = RUNS[placement]
        options = {"cluster": client, "name": name, "workers": workers}
        return Trainer(functools.partial(wrap, run="monday", **options))

    def train(placement):
        with site.connect() as client:
            with (run := start(client, placement, kind + placement)).optimizer:
                run.train(BATCHES[:2])
                meet(), meet()
                run.train(BATCHES[2:4])
                if placement == "hybrid":
                    version = run.optimizer.publish(tmp_path).result()
                    assert version is None or version.step == 4
                elif placement == "job":
                    run.optimizer.checkpoint()
                run.train(BATCHES[4:]).assert_has(BATCHES)

    def start_late():
        with site.connect() as client:
            meet(), meet()
            with (run := start(client, "async", kind + "late")).optimizer:
                run.train(BATCHES).assert_has(BATCHES)

    def count_leased_data():
        with site.connect() as client:
            table = counters(client, kind)
            with client.job(kind) as job:
                for shard in job.shards(12):
                    if shard.number == 2:
                        meet(), meet()
                    add_one(table, shard.indices)
                    job.clock()
            assert table.pull(list(range(12))).flatten().tolist() == [1] * 12

    with ThreadPoolExecutor(count + 2) as pool:
        ends = [pool.submit(start_late), pool.submit(count_leased_data)]
        for placement, (workers, _) in RUNS.items():
            ends += [pool.submit(train, placement) for _ in range(workers)]
        meet()
        with site.outage(kind):
            meet()
            time.sleep(OUTAGE)
        for end in ends:
            end.result()
    jobs = site.nodes.cli("job", "list")
    assert {x["deaths"] for x in jobs if x["job"].startswith(kind)} == {0}


@pytest.mark.parametrize(
    "placement", [x for x in ("job", "hybrid", "external") if x in RUNS]
)
def test_an_epoch_ends_without_the_coordinator(site, placement):
    workers, wrap = RUNS[placement]
    meet = threading.Barrier(workers + 1, timeout=TIMEOUT).wait
    options = {"name": f"epochs-{placement}", "workers": workers}

    def train():
        with site.connect() as client:
            run = Trainer(functools.partial(wrap, cluster=client, **options))
            with run.optimizer as optimizer:
                sampler = remote.Sampler(24, 2)
                while optimizer.epoch < 3:
                    for ids in optimizer.batches(sampler):
                        if run.train([ids]).optimizer.steps == 3:
                            meet(), meet()
                meet(), meet()
                return optimizer.steps

    with ThreadPoolExecutor(workers) as pool:
        ends = [pool.submit(train) for _ in range(workers)]
        meet()
        with site.outage("killed"):
            meet(), meet()
        meet()
        assert sum(end.result() for end in ends) == 36


def test_a_worker_that_dies_in_an_outage_is_removed_after_it(site):
    with site.connect() as client, client.job("pair", workers=2) as job:
        assert job.rank == 0
        with site.connect() as other:
            assert other.job("pair", workers=2).__enter__().rank == 1
            with site.outage("killed"):
                other.close()  # its request to leave is lost
        wait_until(lambda: summary(site.nodes.address, "pair")["deaths"], 0.5)
        job.barrier("alone")


def test_the_defaults_of_connect_outlast_an_outage(site, monkeypatch, capfd):
    monkeypatch.setattr("paramo.cluster._ATTEMPT_SECONDS", 0.2)
    monkeypatch.setattr("paramo.cluster._DEADLINE_SECONDS", 1.0)
    with ThreadPoolExecutor(1) as pool:
        with site.outage("cut"):
            connecting = pool.submit(paramo.connect, site.address)
            wait_until(lambda: "still connecting" in capfd.readouterr().err)
        with connecting.result(TIMEOUT) as client:
            with site.outage("cut"):
                listing = pool.submit(client.tables)
                assert not wait([listing], timeout=2).done
            listing.result(TIMEOUT)


def test_a_coordinator_that_never_returns_ends_the_wait(site):
    with paramo.connect(site.address, deadline=0.2) as client:
        with site.outage("cut"), client.job("never", timeout=0.5) as job:
            with pytest.raises(paramo.DeadlineExceeded, match="responded"):
                job.barrier("start")
