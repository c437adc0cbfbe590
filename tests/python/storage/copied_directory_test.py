"""A server on a copied data directory cannot harm the original cluster."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.combinations import covering
from support.recovery_cluster import RecoveryCluster
from support.storage_cluster import StartFailed, copy_sparse
from support.waiting import TIMEOUT, wait_until

import paramo

pytestmark = pytest.mark.in_memory


@pytest.fixture
def production(tmp_path: Path) -> Iterator[RecoveryCluster]:
    """Has run on since its directories were copied to `staging`."""
    with RecoveryCluster(tmp_path / "production", servers=1) as nodes:
        nodes.create("--failure-timeout=30s")
        nodes.push("kept")
        nodes.stop()
        (tmp_path / "staging").mkdir()
        for name in ("coordinator", "server-1"):
            copy_sparse(nodes.root / name, tmp_path / "staging" / name)
        nodes.start_coordinator("--failure-timeout=30s")
        nodes.start_servers()
        nodes.push("kept")
        nodes.push("later")
        yield nodes


@pytest.mark.parametrize("diverged", [False, True])
def test_a_copy_exits_and_never_takes_over(
        production: RecoveryCluster, tmp_path: Path, diverged: bool) -> None:
    if diverged:
        with RecoveryCluster(tmp_path / "staging", servers=1) as staging:
            staging.start_coordinator()
            staging.start_servers()
            staging.push("extra")
            with paramo.connect(staging.address, timeout=30) as client:
                client.drop("kept")
    (production.root / "copy").symlink_to(tmp_path / "staging" / "server-1")
    original = production.cli("server", "list")[0]["address"]

    def expect_refusal() -> None:
        production.start_servers("copy", wait=False)
        assert production.processes["copy"].wait(TIMEOUT) == 1
        del production.processes["copy"]
        assert original in production.output("copy")
        assert "copy of" in production.output("copy")

    expect_refusal()
    wait_until(lambda: "duplicates refused: 1" in str(
        production.cli("status")["problems"]), period=0.2)
    assert not production.recover()["rebuilt"]

    production.terminate("server-1")
    if diverged:
        production.kill_coordinator()
        production.start_coordinator()
    expect_refusal()
    production.start_servers()
    assert production.counts() == {"kept": {2}, "later": {1}}


@pytest.mark.parametrize("killed", [False, True])
def test_a_copy_does_not_replace_an_original_that_is_down(
        production: RecoveryCluster, tmp_path: Path, killed: bool) -> None:
    original = production.processes.pop("server-1")
    original.kill() if killed else original.terminate()
    original.wait(TIMEOUT)
    (production.root / "copy").symlink_to(tmp_path / "staging" / "server-1")
    production.start_servers("copy", wait=False)
    assert production.processes.pop("copy").wait(TIMEOUT) == 1
    assert "RESTORED" in production.output("copy")
    production.start_servers()
    assert production.counts() == {"kept": {2}, "later": {1}}


@covering(servers=[1, 2], killed=[False, True])
def test_a_restored_backup_never_overrules_another_replica(
        tmp_path: Path, servers: int, killed: bool) -> None:
    with RecoveryCluster(tmp_path, servers=servers) as nodes:
        directory = tmp_path / "server-1"
        nodes.create("--failure-timeout=30s")
        nodes.push("t")
        nodes.stop()
        copy_sparse(directory, tmp_path / "backup")
        # The backup must wait until this coordinator gives up a killed server.
        nodes.start_coordinator(f"--failure-timeout={3 if killed else 30}s")
        nodes.start_servers()
        nodes.settle()
        nodes.push("t")
        nodes.kill("server-1") if killed else nodes.stop()
        shutil.rmtree(directory)
        copy_sparse(tmp_path / "backup", directory)
        nodes.start_coordinator()
        with pytest.raises(StartFailed, match="RESTORED"):
            nodes.start_servers("server-1")
        del nodes.processes["server-1"]

        (directory / "RESTORED").touch()
        nodes.start_servers("server-1", wait=False)
        nodes.start_servers()
        nodes.settle()
        assert nodes.counts() == {"t": {2 if servers > 1 else 1}}
        assert not (directory / "RESTORED").exists()
