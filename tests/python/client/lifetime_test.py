"""Ctrl-C, forks, servers that stop or die, and what is left behind."""

import contextlib
import glob
import os
import pathlib
import signal
import subprocess
import sys
import textwrap
import threading
import time

import numpy as np
import pytest
from support.forked_python import FORKED_PYTHON
from support.processes import frozen, spawn
from support.waiting import wait_until

import paramo

ROW = np.ones((1, 4), np.float32)
# Seconds. A call that waits for a deadline of NEVER fails the guard of HUNG.
NEVER, HUNG = 300, 60
# For scripts whose subject is the start or the end of the interpreter.
NEW_PYTHON = [sys.executable]


def start(script, python=FORKED_PYTHON, **environment):
    return spawn(
        [*python, "-c", textwrap.dedent(script)], text=True,
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        env={**os.environ, **environment})


def run(script, python=FORKED_PYTHON, within=HUNG, **environment):
    with start(script, python, **environment) as process:
        try:
            out, err = process.communicate(timeout=within)
        finally:
            process.kill()
    assert process.returncode == 0, err
    return out


def state(stat):
    """"R", "S", "T" (stopped), "Z" of a process or thread; "" when gone."""
    try:
        return pathlib.Path(stat).read_text("ascii").rsplit(")", 1)[1].split()[0]
    except (FileNotFoundError, ProcessLookupError):
        return ""


def alive(pid):
    return state(f"/proc/{pid}/stat") not in ("", "Z")


def threads():
    """The names of this process's."""
    names = []
    for name in glob.glob("/proc/self/task/*/comm"):
        with contextlib.suppress(OSError):  # it has just ended
            names.append(pathlib.Path(name).read_text("ascii").strip())
    return names


@pytest.fixture
def own():
    """A cluster that a test may hurt."""
    with paramo.LocalCluster(servers=3, replicas=2, shards=8) as local:
        yield local


def server_pids(local):
    return [one["pid"] for one in local.processes if "server" in one["process"]]


# ---- Ctrl-C -----------------------------------------------------------------


def interrupted_after(call):
    """Seconds from a SIGINT of this process to the end of `call`."""
    sent = []

    def interrupt():
        sent.append(time.monotonic())
        os.kill(os.getpid(), signal.SIGINT)

    threading.Timer(0.5, interrupt).start()
    with pytest.raises(KeyboardInterrupt):
        call()
    return time.monotonic() - sent[0]


def test_ctrl_c_ends_every_kind_of_call_before_its_deadline(local):
    with paramo.connect(local.address, deadline=NEVER) as cluster:
        table = cluster.table("ctrl-c", dim=4)
        table.push(range(100), np.ones((100, 4), np.float32))
        with frozen(*[one["pid"] for one in local.processes]):
            rows = np.empty((100, 4), np.float32)
            for call in (lambda: table.pull(range(100), deadline=NEVER),
                         lambda: table.pull(range(100), out=rows),
                         lambda: table.push([1], ROW),
                         lambda: cluster.table("more", dim=4),
                         lambda: table.pull_async([1]).result(),
                         lambda: paramo.connect(local.address, timeout=NEVER)):
                assert interrupted_after(call) < HUNG
        # The connection is as good as before.
        assert table.pull([5], deadline=HUNG).shape == (1, 4)


def test_ctrl_c_just_before_an_answer_is_not_lost(local):
    """Neither it, nor the answer, which arrives while this thread waits."""
    with paramo.connect(local.address) as cluster:
        table = cluster.table("answer", dim=4)
        with contextlib.ExitStack() as servers:
            servers.enter_context(frozen(*server_pids(local)))
            future = table.pull_async([1])

            def interrupt():
                os.kill(os.getpid(), signal.SIGINT)
                servers.close()

            threading.Timer(0.5, interrupt).start()
            with pytest.raises(KeyboardInterrupt):
                table.pull([1])
        assert future.result(HUNG).shape == (1, 4)


def test_a_cluster_may_go_before_a_call_that_ctrl_c_ended():
    """The thread that makes the call is then the last to use the cluster."""
    run("""
        import os, signal, threading, paramo
        from client.lifetime_test import threads
        from support.processes import frozen
        from support.waiting import wait_until
        with paramo.LocalCluster(servers=1, shards=8) as local:
            cluster = paramo.connect(local.address)
            with frozen(*[one["pid"] for one in local.processes]):
                threading.Timer(0.5, os.kill,
                                (os.getpid(), signal.SIGINT)).start()
                try:
                    cluster.table("last", dim=4)
                except KeyboardInterrupt:
                    del cluster
                assert "client-0" in threads()
            wait_until(lambda: "client-0" not in threads())
        """, PYTHONPATH=os.pathsep.join(sys.path))


# ---- Callbacks --------------------------------------------------------------


def test_a_callback_may_take_a_lock_that_is_held_during_a_call(address):
    run("""
        import threading, paramo
        lock, seen = threading.Lock(), []
        def note(future):
            with lock:
                seen.append(future.result().shape)
        with paramo.connect() as cluster:
            table = cluster.table("lock", dim=4)
            for key in range(10):
                table.pull_async([key]).add_done_callback(note)
                with lock:
                    table.pull([key])
        assert seen == [(1, 4)] * 10  # the end of the connection waits for it
        """, PARAMO_ADDRESS=address)


@pytest.mark.parametrize("act", [
    "own['cluster'].close()", "own.clear()",
    "own['table'].push([1], np.ones((1, 4), np.float32))",
    "own['cluster'].flush()"])
def test_a_callback_may_do_what_others_may(address, act):
    run(f"""
        import threading, numpy as np, paramo
        own = {{"cluster": paramo.connect()}}  # nobody else holds it
        own["table"] = own["cluster"].table("act", dim=4)
        over = threading.Event()
        def callback(_):
            {act}
            over.set()
        own["table"].pull_async([1]).add_done_callback(callback)
        assert over.wait(30)
        """, PARAMO_ADDRESS=address)


def test_a_flush_waits_for_callbacks(cluster):
    go, over = threading.Event(), []

    def done(*_):
        over.append(go.wait(30))

    cluster._core.push_async([], done)
    with pytest.raises(paramo.DeadlineExceeded, match="callbacks"):
        cluster.flush(0.2)
    assert not over
    go.set()
    cluster.flush()
    assert over == [True]


# ---- Forks ------------------------------------------------------------------

IN_A_FORK = """
    import os, sys, numpy as np, paramo
    cluster = paramo.connect()
    table = cluster.table("fork", dim=4)
    table.pull([1])
    if os.fork() == 0:
        for call in (lambda: table.pull([1]), lambda: cluster.table("more"),
                     lambda: table.push_async([1], np.ones((1, 4), "f")),
                     paramo.connect):
            try:
                call()
            except paramo.FailedPrecondition as error:
                assert "fork" in error.message and "spawn" in error.hint
            else:
                raise AssertionError("no error")
        assert "forked" in repr(cluster)
        cluster.close()
        del table, cluster
        print("refused", flush=True)
        sys.exit()
    assert os.wait()[1] == 0
    assert table.pull([1]).shape == (1, 4)
    print("and the parent goes on")
"""


def test_a_fork_of_a_connected_process_is_refused(address):
    assert run(IN_A_FORK, PARAMO_ADDRESS=address).split("\n")[:2] == [
        "refused", "and the parent goes on"]


def test_a_fork_before_the_first_connection_connects(address):
    out = run("""
        import os, paramo
        if os.fork() == 0:
            with paramo.connect() as cluster:
                print(cluster.shards, flush=True)
            os._exit(0)
        assert os.wait()[1] == 0
        """, PARAMO_ADDRESS=address)
    assert out == "8\n"


# ---- Ends of processes ------------------------------------------------------


def test_an_open_connection_does_not_hold_up_the_end(address):
    run(f"""
        import numpy as np, paramo
        cluster = paramo.connect(deadline={NEVER})
        table = cluster.table("end", dim=4)
        futures = [table.push_async([i], np.ones((1, 4), np.float32))
                   for i in range(100)]
        """, NEW_PYTHON, PARAMO_ADDRESS=address)


HOLDS_A_CLUSTER = """
    import os, signal, sys, paramo
    local = paramo.LocalCluster(servers=1, shards=8).start()
    print(*(one["pid"] for one in local.processes), local._process.pid,
          flush=True)
    if os.fork() == 0:  # a worker that outlives its parent
        sys.stdin.read()
        os._exit(0)
    {end}
    sys.stdin.read()
"""


@pytest.mark.parametrize("end", [
    "sys.exit(3)", "raise RuntimeError()", "os._exit(0)", "os.abort()",
    "os.kill(os.getpid(), signal.SIGKILL)",
    "os.kill(os.getpid(), signal.SIGTERM)",
])
def test_no_process_is_left_behind_however_python_ends(end):
    with start(HOLDS_A_CLUSTER.format(end=end)) as process:
        pids = [int(pid) for pid in process.stdout.readline().split()]
        assert len(pids) == 3
        process.wait(HUNG)
        wait_until(lambda: not any(map(alive, pids)))


def test_jobs_may_be_dropped_while_their_cluster_is_closed(address, name):
    """malloc overwrites what is free, so that a use of it ends the process."""
    run(f"""
        import threading, time, paramo
        cluster = paramo.connect()
        jobs = [cluster._core.join(cluster.job(f"{name}-{{i}}")._spec)
                for i in range(16)]
        def drop():
            while not cluster.closed:
                time.sleep(0)
            while jobs:
                jobs.pop()
        thread = threading.Thread(target=drop)
        thread.start()
        cluster.close()
        thread.join()
        """, NEW_PYTHON, PARAMO_ADDRESS=address, MALLOC_PERTURB_="65",
        GLIBC_TUNABLES="glibc.malloc.tcache_count=0")


def test_a_local_cluster_ends_with_its_connection():
    with paramo.connect(paramo.LocalCluster(servers=1, shards=8)) as cluster:
        pids = [one["pid"] for one in cluster._local.processes]
        assert all(map(alive, pids)) and "1 servers" in repr(cluster._local)
        assert cluster._local._repr_html_().count("<tr>") == 2
    assert not any(map(alive, pids))


def test_why_a_local_cluster_does_not_start():
    with pytest.raises(paramo.FailedPrecondition, match="power of two"):
        paramo.LocalCluster(shards=7).start()


# ---- Servers ----------------------------------------------------------------


def test_a_stopped_cluster_is_an_error_within_the_deadline(local):
    with paramo.connect(local.address, deadline=NEVER) as cluster:
        table = cluster.table("stop", dim=4)
        keys = range(64)
        table.push(keys, np.ones((64, 4), np.float32))
        with frozen(*server_pids(local)):
            for call, applied in (
                    (lambda: table.pull(keys, deadline=1.0), None),
                    (lambda: table.push(keys, np.ones((64, 4), np.float32),
                                        deadline=1.0), "unknown"),
                    (lambda: table.pull_async(keys, deadline=1.0).result(),
                     None)):
                begun = time.monotonic()
                with pytest.raises(paramo.DeadlineExceeded) as error:
                    call()
                assert 0.9 < time.monotonic() - begun < HUNG
                assert error.value.applied == applied
                assert error.value.table == "stop"
                assert str(error.value).count("\n") == 3


def test_a_loop_does_not_notice_the_death_of_a_server(own):
    with paramo.connect(own) as cluster:
        table = cluster.table("kill", dim=4, rule=paramo.SGD(lr=1))
        keys = range(64)
        wait_until(lambda: table.push(range(100, 200),
                                      np.ones((100, 4), np.float32)
                                      ).replicas == 2)
        for step in range(20):
            if step == 10:
                os.kill(server_pids(own)[0], signal.SIGKILL)
            table.push(keys, np.ones((64, 4), np.float32))
            assert (table.pull(keys) == -(step + 1)).all()


# ---- Importing --------------------------------------------------------------


def test_import_loads_no_large_package_besides_numpy():
    loaded = set(run("""
        import sys, numpy
        before = set(sys.modules)
        import paramo
        print(*{name.split(".")[0] for name in set(sys.modules) - before})
        """, NEW_PYTHON).split())
    assert loaded - sys.stdlib_module_names <= {"paramo", "numpy"}
    assert "paramo" in loaded and "asyncio" not in loaded
