"""Data directories that are copied in several passes, without deletions."""

import shutil

import pytest
from support.background import Background
from support.processes import frozen
from support.recovery_cluster import KEYS, ONES, RecoveryCluster, open_table
from support.storage_cluster import PATIENT, copy_sparse

import paramo


def list_files(folder):
    return {path.relative_to(folder) for path in folder.rglob("*")
            if path.is_file()}


@pytest.mark.parametrize("ending", ["stop", "kill"])
def test_the_leftovers_of_earlier_passes_do_no_harm(tmp_path, ending):
    with RecoveryCluster(tmp_path, servers=1) as nodes:
        nodes.failure_timeout = PATIENT
        nodes.flags = ["--log-segment-bytes=64KiB"]
        names = ["coordinator", "server-1"]
        for run in range(2):  # each start gives RocksDB new files
            if run:
                nodes.stop()
            nodes.start()
            with paramo.connect(nodes.address, deadline=60) as client:
                table = open_table(client, "rows")
                for name in names:
                    with frozen(nodes.processes[name].pid):
                        copy_sparse(tmp_path / name, tmp_path / f"{name}.new")
                for _ in range(200):
                    table.push(KEYS, ONES)
                for work in ("flushes", "log"):
                    Background(nodes).finish(work)
                table.push(KEYS, ONES)
        getattr(nodes, ending)()

        for name in names:
            old, new = tmp_path / name, tmp_path / f"{name}.new"
            leftovers = list_files(new) - list_files(old)
            for path in leftovers:  # a pass may have met them half written
                content = (new / path).read_bytes()
                (new / path).write_bytes(content[:len(content) // 2])
            copy_sparse(old, new)
            shutil.rmtree(old)
            new.rename(old)
        assert {path.parts[0] for path in leftovers} >= {"log", "meta", "rows"}
        nodes.start()
        assert nodes.counts() == {"rows": {402}}
        assert nodes.problems().keys() <= {"replicas"}
        assert not any(path.parts[0] == "log" and path.suffix == ".log"
                       for path in leftovers & list_files(old))
