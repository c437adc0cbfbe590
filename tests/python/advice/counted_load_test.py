"""The random operator's oracle finds rows that are wrong."""

import contextlib

import numpy as np
import pytest
from counted_load import DIM, CountedLoad


def test_only_a_recorded_loss_of_a_table_at_risk_passes(address, cluster):
    with contextlib.ExitStack() as stack:
        load = CountedLoad(address, ["logged"], seed=1)
        stack.callback(load.stop)
        with load.held():
            load.start()
            load.push("logged")
            load.check(recorded=set())
            table = cluster.table("logged")
            one = np.ones((1, DIM), np.float32)

            table.push([0], one)  # takes back a push
            for at_risk, recorded in [(set(), {"logged"}), ({"logged"}, set())]:
                load.at_risk = at_risk
                with pytest.raises(AssertionError, match="lacks acknowledged"):
                    load.check(recorded)
            load.check(recorded={"logged"})

            table.push([0], -one)
            with pytest.raises(AssertionError, match="has too much"):
                load.check(recorded={"logged"})
