"""An untested release of PyTorch gets the same results without shortcuts."""

import subprocess
from pathlib import Path

import pytest
from support.processes import TORCH_PYTHON

pytest.importorskip("torch")

# These compare results, and count neither requests nor operators.
TESTS = {
    "steps/torch_random_loops_test.py": ["test_loops_match_pytorch"],
    "steps/torch_clipping_test.py": ["test_it_equals_pytorchs_after_averaging"],
    "attach/torch_attach_test.py": ["test_bags_pool_as_in_pytorch"],
    "checkpoints/torch_checkpoint_styles_test.py": [
        "test_reading_the_state_changes_nothing",
        "test_a_flat_state_of_only_a_table_has_its_moments",
    ],
    "position/torch_position_loader_test.py": [
        "test_a_distributed_sampler_resumes_early_in_a_later_epoch"
    ],
}


def test_the_plain_ways_give_the_same_results():
    tests = [f"{file}::{x}" for file, names in TESTS.items() for x in names]
    plugins = "-p", "support.untested_torch", "-p", "no:cacheprovider"
    done = subprocess.run(
        [*TORCH_PYTHON, "-m", "pytest", "-q", *plugins, *tests],
        cwd=Path(__file__).parent.parent,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "skipped" not in done.stdout
