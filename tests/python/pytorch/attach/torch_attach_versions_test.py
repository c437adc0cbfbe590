"""`attach` on published versions, after their cluster has stopped."""

import threading
from concurrent.futures import ThreadPoolExecutor

import paramo
import pytest
from support.local_cluster import PatientCluster
from support.waiting import TIMEOUT, wait_until

torch = pytest.importorskip("torch")

from support.attached_shop import ITEMS, USERS, Towers, distribute, step  # noqa: E402
from paramo.torch import attach  # noqa: E402
from torch.testing import assert_close  # noqa: E402


@pytest.fixture(scope="module", params=["servers", "allreduce"])
def published(request, tmp_path_factory):
    """Returns the versions, and the trainer's predictions for each number."""
    store, expected = tmp_path_factory.mktemp("versions"), {}
    options = {"dense": request.param}
    if request.param == "allreduce":
        options["workers"] = 1
    with paramo.connect(PatientCluster()) as cluster:
        model = Towers("shop", cluster)
        with distribute(model, cluster, "shop", **options) as optimizer:
            for _ in range(3):
                predictions = step(model, optimizer)
                version = optimizer.publish(store=store).result()
                expected[version.number] = predictions
    return paramo.Versions("shop", store), expected


@pytest.fixture
def replicas(published):
    published[0].promote(1)
    flags = ["--poll-interval=50ms", "--approximate=items.weight"]
    with paramo.LocalReplicas("shop", published[0].store, flags=flags) as local:
        yield local.address


def test_a_version_is_validated_with_only_its_store(published):
    (versions, expected), model = published, Towers("shop")
    with pytest.raises(paramo.NotFound):
        attach(model, "shop", version=9, store=versions.store)
    with attach(
        model, "shop", version=2, store=versions.store, unknown="zeros"
    ):
        assert_close(model(USERS, ITEMS), expected[2])
        assert not model.user[0](torch.tensor(-5)).any()
    versions.promote(3, "canary")
    with attach(
        model, "shop", version="canary", store=versions.store
    ) as attached:
        dense = attached.dense_part(USERS, ITEMS)
        rows = dense.look_up(USERS, ITEMS)
        versions.promote(1, "canary")
        attached.refresh()
        assert_close(model(USERS, ITEMS), expected[1])
        assert_close(dense(rows, (USERS, ITEMS)), expected[3])
        with pytest.raises(paramo.FailedPrecondition, match="has version 3"):
            dense.look_up(USERS, ITEMS)


def test_a_slow_pass_keeps_its_version_and_delays_no_switch(
    published, replicas
):
    (versions, expected), model = published, Towers("shop")
    pause = threading.Barrier(2, timeout=TIMEOUT)
    with (
        attach(model, "shop", replicas=replicas) as attached,
        paramo.Replicas(replicas) as direct,
        ThreadPoolExecutor() as pool,
    ):
        slow = pool.submit(
            model, USERS, ITEMS, lambda: (pause.wait(), pause.wait())
        )
        pause.wait()
        versions.promote(2)
        wait_until(lambda: direct.describe().version == 2)
        attached.refresh()
        assert_close(model(USERS, ITEMS), expected[2])
        pause.wait()
        assert_close(slow.result(), expected[1])
        assert model(USERS[:0], ITEMS[:0]).shape == (0, 1)


def test_busy_threads_follow_promotions_and_rollbacks(published, replicas):
    (versions, expected), model = published, Towers("shop")
    done, last = threading.Event(), {}

    def serve(thread):
        while not done.is_set():
            found = model(USERS, ITEMS, lambda: None)
            [last[thread]] = (
                n for n, x in expected.items() if found.allclose(x, atol=1e-5)
            )

    def await_version(number):
        wait_until(
            lambda: (
                list(last.values()) == [number] * 4
                or any(thread.done() for thread in threads)
            )
        )

    with (
        attach(model, "shop", replicas=replicas, refresh_every=0.02),
        ThreadPoolExecutor(4) as pool,
    ):
        threads = [pool.submit(serve, thread) for thread in range(4)]
        try:
            for number in 2, 3:
                versions.promote(number)
                await_version(number)
                versions.rollback()
                await_version(1)
        finally:
            done.set()
        for thread in threads:
            thread.result()


def test_a_fixed_version_is_ranked_with_filters(published, replicas):
    model = Towers("shop")
    with attach(model, "shop", replicas=replicas, version=3):
        assert_close(model(USERS, ITEMS), published[1][3])
        queries = model.user(USERS)
        best = (queries @ model.items.weight[:10].T).topk(3)
        for options in {"allow": range(10)}, {"exclude": torch.arange(10, 99)}:
            for approximate in False, True:
                found = model.items.topk(
                    queries, 3, approximate=approximate, **options
                )
                assert_close(found, tuple(best))


@pytest.mark.parametrize("options", [{}, {"dense": "allreduce", "workers": 1}])
def test_a_rollback_resets_a_buffer_that_the_version_lacks(
    cluster, name, tmp_path, options
):
    def make(offset=None):
        model = torch.nn.Linear(2, 1)
        if offset is not None:
            model.register_buffer("offset", torch.tensor([offset]))
        return model

    versions = paramo.Versions(name, tmp_path)
    for model, existing in ((make(), None), (make(7.0), "adapt")):
        if existing and options:
            paramo.torch.continue_run(name, cluster)
        plain = torch.optim.SGD(model.parameters(), 0.1)
        with paramo.torch.distribute(
            model, plain, cluster, name=name, existing=existing, **options
        ) as optimizer:
            model(torch.ones(2)).sum().backward()
            optimizer.step()
            versions.promote(optimizer.publish(store=tmp_path).result())
    model = make(1.0)
    with attach(model, name, version="production", store=tmp_path) as attached:
        for number, offset in ((2, 7), (1, 1), (1, 1), (2, 7), (1, 1)):
            versions.promote(number)
            attached.refresh()
            assert model.offset.item() == offset
