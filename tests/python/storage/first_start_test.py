"""A server that is killed during its very first start."""

import pytest
from support.recovery_cluster import RecoveryCluster


@pytest.mark.parametrize("families", [1, 2])
def test_it_starts_again_on_a_half_created_row_store(tmp_path, families):
    with RecoveryCluster(tmp_path, servers=1) as nodes:
        nodes.start_coordinator(*nodes.shape_flags)
        nodes.kill_coordinator()
        nodes.launch("server-1")
        nodes.wait_for_log("server-1", "waiting for the coordinator")
        nodes.kill()
        # RocksDB lists each column family only after it has created it.
        options = max((tmp_path / "server-1/rows").glob("OPTIONS-*[0-9]"))
        sections = options.read_text().split("[CFOptions ")
        assert len(sections) == 4
        options.write_text("[CFOptions ".join(sections[: 1 + families]))

        nodes.start()
        nodes.push("rows")
        nodes.stop()
        nodes.start()
        assert nodes.counts() == {"rows": {1}}
