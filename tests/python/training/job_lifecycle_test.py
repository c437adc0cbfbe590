"""How jobs end, wait for peers, run again and are deleted."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.jobs import add_one, cli, counters, run_workers, summary
from support.waiting import wait_until

import paramo


def test_an_odd_last_batch_is_applied_and_all_end_at_one_step(address, name):
    def work(cluster, _):
        table = counters(cluster, name)
        with cluster.job(name, workers=2) as job:
            for shard in job.shards(3):
                add_one(table, shard.indices)
                job.clock()
                table.pull([0])
            job.barrier("end")
            return job.step, sorted(table.pull([0, 1, 2])[:, 0])

    assert run_workers(address, 2, work) == [(2, [0.5, 0.5, 1])] * 2


def test_a_loop_without_clock_is_one_step(cluster, name):
    table = counters(cluster, name)
    with cluster.job(name) as job:
        for _ in job.shards(40):
            add_one(table, [0])
    assert table.pull([0]).item() == 40


def test_batches_may_take_several_steps(address, name):
    def work(cluster, _):
        table = counters(cluster, name)
        with cluster.job(name, workers=2) as job:
            for _ in job.shards(3):
                for _ in range(3):
                    add_one(table, [0])
                    job.clock()
                    table.pull([0])
            return table.pull([0]).item()

    assert run_workers(address, 2, work) == [6, 6]


def test_a_failed_worker_is_told_of_its_open_step(cluster, name, capfd):
    table = counters(cluster, name)
    with pytest.raises(KeyError), cluster.job(name):
        add_one(table, [0])
        raise KeyError
    assert "its pushes are discarded" in capfd.readouterr().err
    assert table.pull([0]).item() == 0


def test_a_worker_may_finish_before_its_peer_starts(address, cluster, name):
    table = counters(cluster, name)
    for _ in range(2):
        with cluster.job(name, workers=2) as job:
            add_one(table, [job.rank])
            job.clock()
    assert table.pull([0, 1])[:, 0].tolist() == [0.5, 0.5]
    assert summary(address, name)["phase"] == "done"


def test_shards_may_follow_a_pull(address, name):
    def work(cluster, _):
        with cluster.job(name, workers=2) as job:
            counters(cluster, name).pull([0])
            return [shard.number for shard in job.shards(5) if job.clock()]

    assert sorted(run_workers(address, 2, work)) == [[0, 2, 4], [1, 3]]


def test_a_barrier_waits_each_time(address, cluster, name):
    with (paramo.connect(address) as other, ThreadPoolExecutor() as pool,
          cluster.job(name, workers=2) as job,
          other.job(name, workers=2) as peer):
        assert (job.rank, peer.rank) == (0, 1)
        for _ in range(3):
            with pytest.raises(paramo.DeadlineExceeded):
                job.barrier("saved", deadline=0.2)
            arrival = pool.submit(peer.barrier, "saved")
            job.barrier("saved")
            arrival.result()


def test_a_barrier_that_times_out_names_the_missing_workers(cluster, name):
    with (cluster.job(name, workers=2) as job,
          pytest.raises(paramo.DeadlineExceeded, match="have not joined")):
        job.barrier("saved", deadline=2)


def test_a_replacement_skips_only_start_up_barriers(address, cluster, name):
    with (paramo.connect(address) as other, ThreadPoolExecutor() as pool,
          cluster.job(name, workers=2) as job):
        with pytest.raises(KeyError), other.job(name, workers=2) as peer:
            for barrier in ("begin", "saved"):
                arrival = pool.submit(peer.barrier, barrier)
                job.barrier(barrier)
                arrival.result()
            raise KeyError
        with other.job(name, workers=2) as peer:
            peer.barrier("begin")
            peer.clock()
            with pytest.raises(paramo.DeadlineExceeded):
                peer.barrier("saved", deadline=0.2)


def test_a_slow_peer_is_awaited_and_named(address, name, capfd):
    """The message comes after 10 s, far past the connection's deadline."""
    def work(cluster, _):
        table = counters(cluster, name)
        with cluster.job(name, workers=2) as job:
            if job.rank == 1:
                wait_until(lambda: " s for rank 1 (" in capfd.readouterr().err)
            add_one(table, [0])
            job.clock()
            return table.pull([0]).item()

    assert run_workers(address, 2, work, deadline=6) == [1, 1]


def test_the_timeout_names_who_is_missing(cluster, name):
    table = counters(cluster, name)
    with cluster.job(name, workers=3, timeout=2) as job:
        with pytest.raises(paramo.DeadlineExceeded, match="2 of 3 workers"):
            next(iter(job.shards(6)))
        job.clock()
        with pytest.raises(paramo.StaleRead, match="2 of 3 workers"):
            table.pull([0])
    with pytest.raises(paramo.InvalidArgument, match="timeout"):
        cluster.job(name, timeout=0)


def test_a_surplus_worker_is_refused(address, cluster, name):
    with cluster.job(name, lease=600) as job, paramo.connect(address) as other:
        job.clock()
        with (pytest.raises(paramo.FailedPrecondition, match="all its 1"),
              other.job(name, lease=600) as surplus):
            surplus.clock()


def test_a_finished_job_runs_again(address, cluster, name):
    def work(connection, _):
        table = counters(connection, name)
        for _ in range(3):
            with connection.job(name, workers=2) as job:
                for shard in job.shards(4):
                    add_one(table, shard.indices)
                    job.clock()

    run_workers(address, 2, work)
    assert (cluster.table(name).pull(range(4)) == 1.5).all()


def test_a_job_that_never_ran_may_change_its_spec(cluster, name):
    for workers in (2, 1):
        with cluster.job(name, workers=workers) as job:
            assert job.rank == 0


def test_a_stopped_job_ends_its_loop_and_keeps_its_steps(address, name):
    with paramo.connect(address) as cluster:
        table = counters(cluster, name)
        with cluster.job(name) as job:
            for _ in job.shards(10**6):
                add_one(table, [0])
                if job.step == 0:
                    cli(address, "job", "stop", name)
                job.clock()
            steps = job.step
        assert table.pull([0]).item() == steps
    assert not cli(address, "job", "stop", name)["stopping"]


def test_a_models_name_leads_to_its_job(cluster, name):
    with cluster.job(f"{name}-job") as job:
        job.clock()
    with pytest.raises(paramo.NotFound, match=f"did you mean {name}-job"):
        cluster.delete_job(name)


def test_delete_discards_the_progress_of_a_job(address, cluster, name):
    with pytest.raises(KeyError), cluster.job(name) as job:
        job.clock()
        with pytest.raises(paramo.FailedPrecondition, match="live workers"):
            cluster.delete_job(name)
        raise KeyError
    assert summary(address, name)["phase"] == "failed"
    with (pytest.raises(paramo.SchemaMismatch, match="paramo job delete"),
          cluster.job(name, sync=paramo.Async()) as job):
        job.clock()
    assert cli(address, "job", "delete", name)["deleted"]
    with pytest.raises(paramo.NotFound):
        cluster.delete_job(name)
    with cluster.job(name) as job:
        assert job.step == 0


def test_status_lists_only_recent_finished_jobs(address, cluster, name):
    names = [f"{name}-{number}" for number in range(7)]
    for one in names:
        with cluster.job(one) as job:
            job.clock()
    shown = cli(address, "status")["jobs"]
    assert [job["job"] for job in shown if job["phase"] == "done"] == names[2:]
    assert summary(address, names[0])["phase"] == "done"


def test_a_join_survives_a_deletion_of_its_new_job(address, cluster, name):
    """Each worker of a reset deletes the failed job, and then joins."""
    together = threading.Barrier(2)

    def delete(peer, job):
        together.wait()
        for _ in range(3):
            with contextlib.suppress(
                paramo.NotFound, paramo.FailedPrecondition
            ):
                peer.delete_job(job)

    with paramo.connect(address) as peer, ThreadPoolExecutor(1) as pool:
        for number in range(10):
            deleted = pool.submit(delete, peer, f"{name}-{number}")
            together.wait()
            with cluster.job(f"{name}-{number}") as job:
                assert job.rank == 0
                deleted.result()
