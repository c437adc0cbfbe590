"""The contract of every placement, on the device and under autocast."""

import pytest

torch = pytest.importorskip("torch")
from counting_device import DEVICE  # noqa: E402
from device_group import BACKEND  # noqa: E402
from pytorch.fixtures.placed_model import Net  # noqa: E402
from pytorch.runs.torch_run_test import *  # noqa: E402, F403
from torch import distributed  # noqa: E402

# Each of its workers rounds a gradient to bfloat16, unlike one worker with both
# batches. devices_jobs_test.py compares two workers with DDP instead.
del test_two_workers_equal_one_with_both_batches  # noqa: F821


@pytest.fixture(autouse=True)
def on_device(monkeypatch):
    create, forward = Net.__init__, Net.forward

    def create_there(model, *args, **options):
        create(model, *args, **options)
        model.to(DEVICE)

    def forward_there(model, ids):
        with torch.autocast(DEVICE.type, torch.bfloat16):
            return forward(model, torch.as_tensor(ids).to(DEVICE))

    def state_on_host(model):
        state = torch.nn.Module.state_dict(model)
        return {key: x.cpu() for key, x in state.items()}

    monkeypatch.setattr(Net, "__init__", create_there)
    monkeypatch.setattr(Net, "forward", forward_there)
    monkeypatch.setattr(Net, "state_dict", state_on_host)
    store = distributed.HashStore()
    distributed.init_process_group(BACKEND, store=store, rank=0, world_size=1)
    yield
    distributed.destroy_process_group()
