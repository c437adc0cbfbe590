"""`replicate` on GPUs."""

import pytest

torch = pytest.importorskip("torch")

from support.replicas import (  # noqa: E402
    Net,
    assert_matches,
    in_threads,
    reference,
    train,
    wrap,
)

PAIR = (0, 1)


@pytest.mark.skipif(torch.cuda.device_count() < 2, reason="needs two GPUs")
def test_gpu_gradients_travel_through_nccl(address, name):
    def work(cluster, member):
        model = Net(seed=member).to(f"cuda:{member}")
        forward = model.forward
        model.forward = lambda x: forward([y.to(f"cuda:{member}") for y in x])
        options = {"name": name, "workers": 2, "rank": member}
        optimizer, scheduler = wrap(model, cluster, False, **options)
        with optimizer:
            train(model, optimizer, scheduler, member, 3)
        return model.cpu().state_dict()

    assert_matches(in_threads(address, 2, work), reference(False, [PAIR] * 3))
