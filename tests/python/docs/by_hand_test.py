"""Follows docs/start/by_hand.md in one shell, in an empty directory."""

import os
import re

import pytest
from docs.one_shell import NUMBER, run, with_free_port
from support.manual_blocks import blocks, read


def aucs(text):
    return [float(x) for x in re.findall(r"5 of 5: held_out_auc (\S+)", text)]


def test_a_cluster_by_hand_trains_fails_over_restores_and_predicts(tmp_path):
    steps = blocks(with_free_port(read("docs/start/by_hand.md"), 7700))

    output = run(steps, tmp_path, [os.environ["PARAMO_BIN"]])

    shown = [step.code for step in steps if step.language == "text"]
    printed = output.split("\0")[:-1]
    for got, wanted in zip(printed, shown, strict=True):
        assert NUMBER.sub("N", got).endswith(NUMBER.sub("N", wanted))
    bsp, with_failover, asynchronous = aucs(output)
    assert with_failover == bsp
    # Each awk has its own random numbers.
    assert [bsp, bsp] == pytest.approx(aucs("".join(shown)), abs=0.03)
    assert asynchronous == pytest.approx(bsp, abs=0.01)
    scores = [float(x) for x in printed[-1].splitlines()[-2:]]
    assert scores == pytest.approx([0.1, 0.8], abs=0.1)
