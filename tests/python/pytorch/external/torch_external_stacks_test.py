"""With dense="external", each of PyTorch's wrappers equals one process."""

import paramo
import pytest
from support.rank_pool import die

torch = pytest.importorskip("torch")
from external_model import (  # noqa: E402
    BATCH,
    EPOCH,
    EPOCH_STEPS,
    Stack,
    is_last_rank,
    lease_of,
    one_process,
    stored_weights,
)

pytest_plugins = ["external_fixtures"]


def in_soak(*values):
    return pytest.param(*values, marks=pytest.mark.soak)


def train(kind, address, name, folder, kills, **options):
    """Saves in the first of two epochs, or continues from that checkpoint.

    It accumulates and scales gradients, unless a pipeline's schedule runs the
    backward passes.
    """
    count = 1 if kind.startswith("pp") else 2
    scaler = torch.amp.GradScaler(
        "cpu", 1, growth_interval=2, enabled=count > 1
    )
    options |= {"run": "a", "scaler": scaler, "lease": lease_of(kills)}
    with Stack(kind, address, name, **options) as run:
        optimizer = run.optimizer
        loader = optimizer.prefetch(run.loader(BATCH // count, EPOCH))
        if not kills:
            run.load(folder / "checkpoint")
        while optimizer.epoch < 2:
            for batches in optimizer.batches(loader, accumulate=count):
                if kills and optimizer.steps == 5 and is_last_rank():
                    optimizer._paramo_run.pipeline.steps.send = lambda _: die()
                optimizer.zero_grad()
                for ids in batches:
                    run.backward(ids, lambda loss: scaler.scale(loss / count))
                scaler.step(optimizer)
                scaler.update()
                run.scheduler.step()
                if optimizer.steps == 3:
                    run.save(folder / "checkpoint")
        assert scaler.get_scale() == count**4
        published = optimizer.publish(folder / "versions").result()
        return optimizer.size, optimizer.run_steps, published and published.step


@pytest.mark.leases_expire
@pytest.mark.parametrize(
    ("kind", "before", "after", "workers", "in_snapshots"),
    [
        ("tp", 4, 2, 1, True),
        ("ddp", 2, 4, 4, False),
        ("hsdp", 4, 2, 2, False),
        ("ddp-dense", 2, 4, 4, True),
        ("pp-tied", 2, 4, 2, False),
        ("pp", 4, 2, 1, True),
        ("fsdp", 2, 4, 4, True),
        ("fsdp-dense", 4, 2, 2, False),
        in_soak("ddp", 4, 2, 2, True),
        in_soak("fsdp", 4, 2, 2, False),
        in_soak("hsdp-dense", 2, 4, 4, True),
        in_soak("tp", 2, 4, 2, False),
        in_soak("pp", 2, 4, 2, False),
        in_soak("pp-tied", 4, 2, 1, True),
    ],
)
def test_a_killed_run_restarts_at_another_size_and_equals_one_process(
    ranks, kill_and_restart, address, name, tmp_path,
    kind, before, after, workers, in_snapshots,
):  # fmt: skip
    """The kill is in the next epoch, after the peers have pushed."""
    options = {"snapshots": tmp_path / "rows"} if in_snapshots else {}
    call = train, kind, address, name, tmp_path
    results = kill_and_restart(
        ranks, before, after, *call, table_options=options
    )
    assert results == [(workers, 8, 8)] + [(workers, 8, None)] * (after - 1)
    is_tied, store = kind != "pp", tmp_path / "versions"
    found = stored_weights(address, name, is_tied, version=1, store=store)
    expected = one_process(EPOCH_STEPS * 2, is_tied=is_tied)
    torch.testing.assert_close(found, expected)
    if in_snapshots:  # all ranks share one, and the load takes none
        assert len(paramo.SnapshotStore(tmp_path / "rows").list()) == 1
