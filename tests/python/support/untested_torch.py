"""Makes Paramo take the installed PyTorch for a release that it does not know.

    pytest -p support.untested_torch FILE

The plugin does not reach the processes that a test starts.
"""

from unittest import mock

import pytest
import torch

with mock.patch.object(torch, "__version__", "99.0.0a0+git1"):
    from paramo.torch import assumptions, private
    from paramo.torch.data import seek


def _patched_by_shortcuts():
    return (
        torch.autograd._engine_run_backward,
        torch.utils.dlpack.to_dlpack,
        [x for x in private._foreach_types if "paramo" in x.__module__],
    )


@pytest.fixture(scope="session", autouse=True)
def without_shortcuts():
    """Fails if a test has used a shortcut."""
    with pytest.warns(match="is newer than") as seen:
        assumptions.check_release()
    assert len(seen) == 1
    assert private.foreach_copy is not torch._foreach_copy_
    before = _patched_by_shortcuts()
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr(private, "make_subclass")  # makes each deferred output
        patch.delattr(seek, "_skipping")  # replaces a sampler
        yield
    assert _patched_by_shortcuts() == before
