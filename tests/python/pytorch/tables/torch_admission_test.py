"""What becomes of a module's rows in a table with admission."""

import pytest

import paramo

torch = pytest.importorskip("torch")

from paramo.torch import distribute  # noqa: E402

KEY = torch.tensor([1])


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


def pretrained(freeze):
    weight = torch.full((3, 1), 7.0)
    return torch.nn.Embedding.from_pretrained(weight, freeze=freeze)


def admitting(model, client, name, options):
    plain = torch.optim.SGD(model.parameters(), lr=1)
    return distribute(
        model, plain, client, name=name, tables="*", table_options=options
    )


def test_frozen_rows_are_uploaded_despite_admission(client, name):
    model = torch.nn.ModuleList(
        [pretrained(freeze=True), torch.nn.Linear(1, 1)]
    )
    with admitting(model, client, name, {"admit_after": 3}):
        assert model[0](KEY).item() == 7


def test_admission_refuses_to_discard_rows_and_its_remedy_works(client, name):
    model = pretrained(freeze=False)
    options = {"admit_after": 3}
    with pytest.raises(paramo.InvalidArgument, match='add "init"'):
        admitting(model, client, name, options)
    with admitting(model, client, name, options | {"init": paramo.Zeros()}):
        model.load_state_dict({"weight": torch.full((3, 1), 7.0)})
        assert model(KEY).item() == 7


@pytest.mark.parametrize("by_name", [False, True])
def test_options_by_name_confirm_that_admission_discards_rows(
    client, name, by_name
):
    model = pretrained(freeze=False)
    options = {"admit_after": 3, "init": paramo.Zeros(), "expire_after": 3600}
    with admitting(model, client, name, {"*": options} if by_name else options):
        assert model(KEY).item() == 0


def test_a_row_limit_refuses_to_discard_rows(client, name):
    with pytest.raises(paramo.InvalidArgument, match="max_rows would discard"):
        admitting(pretrained(freeze=True), client, name, {"max_rows": 2})
