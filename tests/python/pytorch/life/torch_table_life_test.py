"""Which table an embedding resumes, and with which limits."""

import pytest
from support.local_cluster import PatientCluster

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

from paramo.torch import Embedding, continue_run, distribute  # noqa: E402

KEY = torch.tensor([7])


@pytest.fixture
def address():
    with PatientCluster(shards=2) as local:
        yield local.address


@pytest.fixture(params=["servers", "allreduce"])
def train(request, address):
    """Each call is a program that takes one step, which subtracts 1 from the
    row of each embedding. It returns these rows."""

    def run(model_name, existing, /, paths="x", earlier=0, **options):
        with paramo.connect(address) as cluster:
            options |= {"init": paramo.Zeros(), "cluster": cluster}
            for _ in range(earlier):
                Embedding(None, 1, **options)
            model = torch.nn.ModuleDict(
                {path: Embedding(None, 1, **options) for path in paths}
            )
            model.bias = torch.nn.Parameter(torch.zeros(1))
            if existing != "reset":
                continue_run(model_name, cluster)
            with distribute(
                model,
                torch.optim.SGD(model.parameters(), lr=1),
                cluster,
                name=model_name,
                existing=existing,
                dense=request.param,
            ) as optimizer:
                sum((model[x](KEY) for x in paths), model.bias).backward()
                optimizer.step()
                with torch.no_grad():
                    return [model[x](KEY).item() for x in paths]

    return run


def table_of(cluster, model):
    name = cluster.models.show(model)["entries"]["x.weight"]["table"]
    return next(x for x in cluster.tables() if x["name"] == name)


def test_models_do_not_share_an_unnamed_table(train, address):
    assert train("a", "reset") == [-1]
    assert train("a", "resume") == [-2]
    assert train("b", "reset") == [-1]
    assert train("a", "resume") == [-3]
    with paramo.connect(address) as cluster:
        assert cluster.table("a.rows.x").pull([7]) == -3
        cluster.models.delete("a")
    assert train("b", "resume") == [-2]


def test_an_unnamed_table_resumes_whatever_its_number(train):
    assert train("a", "reset") == [-1]
    assert train("a", "resume", earlier=2) == [-2]
    assert train("a", "adapt", paths="wx") == [-1, -3]
    assert train("a", "resume", paths="xw") == [-4, -2]


def test_a_new_budget_keeps_the_table_and_its_pending_keys(train, address):
    assert train("a", "reset", admit_after=2, memory_budget=1 << 20) == [0]
    assert train("a", "adapt", admit_after=2, memory_budget=2 << 20) == [-1]
    with pytest.warns(Warning, match="keeps its memory budget"):
        train("a", "resume", memory_budget=1 << 20)
    with paramo.connect(address) as cluster:
        assert table_of(cluster, "a")["memory_budget"] == 2 << 20


def test_a_module_can_ask_for_the_unnamed_table_of_another_model(train):
    assert train("a", "reset") == [-1]
    with pytest.warns(Warning, match="It has .*a.rows.x.*pass it as name="):
        assert train("c", "reset", existing="resume") == [-1]
    assert train("b", "reset", existing="resume", name="a.rows.x") == [-2]


def test_an_adapted_table_keeps_the_limits_that_are_not_named(train, address):
    limits = {"memory_budget": 1 << 20, "max_rows": 1000, "expire_after": 3600}
    train("a", "reset", **limits)
    changes = {"storage": "bf16", "max_rows": 500}
    assert train("a", "adapt", **changes) == [-2]
    with paramo.connect(address) as cluster:
        assert (limits | changes).items() <= table_of(cluster, "a").items()
