"""Tables that share an autograd node behave like separate modules, or refuse a
selective backward pass."""

import contextlib
import copy
import math
import random

import pytest

import paramo

torch = pytest.importorskip("torch")

from support import second_order  # noqa: E402
from torch import nn  # noqa: E402

import paramo.torch as remote  # noqa: E402
from paramo.torch.step import shared_nodes  # noqa: E402

IDS = torch.arange(3)


@contextlib.contextmanager
def distributed(cluster, name, **options):
    """Yields two plain tables, and their copies on the servers."""
    plain = nn.ModuleList(nn.Embedding(5, 2) for _ in range(2))
    model = copy.deepcopy(plain)
    sgd = torch.optim.SGD(model.parameters(), 0.1)
    with remote.distribute(model, sgd, cluster, name=name, **options):
        yield plain, model


@pytest.fixture
def models(cluster, name):
    """Yields the result of `distributed`, whose copies will share a node."""
    with distributed(cluster, name) as (plain, model):
        count_nodes(model)
        assert count_nodes(model) == 1
        yield plain, model


def refused():
    return pytest.raises(paramo.FailedPrecondition, match="defer=False")


def count_nodes(model):
    torch.cat(outputs := [table(IDS) for table in model])
    return len({x.grad_fn for x in outputs})


def each_tower_has_its_pass(model, left, right):
    hidden = right.sin()
    hidden.retain_grad()
    hidden.register_hook(lambda grad: grad * 3)
    (left.sin() * hidden).sum().backward(inputs=[model[0].weight])
    hidden.sum().backward(inputs=[model[1].weight])
    return [hidden.grad, *(x.weight.grad for x in model)]


def one_output_is_differentiated(model, left, right):
    seen, hidden = [], right.sin()
    right.register_hook(seen.append)
    seen += torch.autograd.grad((left * hidden).sum(), left)
    hidden.sum().backward()
    return [*seen, model[1].weight.grad]


def a_hooked_output_and_another_table_are_selected(model, left, right):
    left.register_hook(lambda grad: grad * 2)
    right.register_hook(lambda grad: grad * 3)
    inputs = left, right, model[1].weight
    return torch.autograd.grad((left * right).sum(), inputs)


def a_layer_and_another_table_are_selected(model, left, right):
    (hidden := right.sin()).register_hook(lambda grad: grad * 2)
    inputs = hidden, model[0].weight
    grads = torch.autograd.grad((left * hidden).sum(), inputs)
    hidden.backward(grads[0])
    return [*grads, model[1].weight.grad]


def the_outputs_are_roots(model, left, right):
    seen, grads = [], [torch.ones(3, 2)] * 2
    right.register_hook(seen.append)
    torch.autograd.backward([left, right], grads, inputs=[model[0].weight])
    return [*seen, model[0].weight.grad]


def an_unused_output_is_selected(model, left, right):
    [grad] = torch.autograd.grad(left.sin().sum(), right, allow_unused=True)
    assert grad is None
    return [right]


def a_retained_output_is_edited(model, left, right):
    right.retain_grad()
    before = (left + right).sum()
    (before + right.mul_(2).sin().sum()).backward()
    assert right.retains_grad and not left.retains_grad
    return [right.grad, model[1].weight.grad]


def another_tables_edited_output_is_retained(model, left, right):
    left.mul_(2).retain_grad()
    (left * right).sum().backward(inputs=[model[1].weight])
    assert left.grad is None
    return [model[1].weight.grad]


def an_input_is_edited(model, left, right):
    (right + 1).sum().backward(inputs=[right], retain_graph=True)
    right.add_(right.grad).sin().sum().backward()
    return [right.grad, model[1].weight.grad]


def an_unused_table_has_hooks(model, left, right):
    seen = []
    model[1].weight.register_hook(seen.append)
    model[1].weight.register_post_accumulate_grad_hook(seen.append)
    torch.autograd.graph.register_multi_grad_hook(
        [left, right], lambda grads: seen.append(grads[0])
    )
    model[0].weight.register_post_accumulate_grad_hook(seen.append)
    left.sum().backward()
    return seen


def all_weights_are_selected(model, left, right):
    right.register_hook(lambda grad: grad * 3)
    return torch.autograd.grad((left * right).sum(), list(model.parameters()))


def all_outputs_are_selected(model, left, right):
    right.register_hook(lambda grad: grad * 3)
    return torch.autograd.grad((left * right.sin()).sum(), [left, right])


def only_a_later_activation_is_selected(model, left, right):
    hidden = left.sin()
    return torch.autograd.grad((hidden * right).sum(), hidden)


def each_loss_uses_one_table(model, left, right):
    losses = left.sin().sum(), right.sin().sum()
    for loss, table in zip(losses, model, strict=True):
        loss.backward(inputs=[table.weight])
    return [x.weight.grad for x in model]


PARTIAL_PROGRAMS = [
    each_tower_has_its_pass,
    one_output_is_differentiated,
    a_hooked_output_and_another_table_are_selected,
    a_layer_and_another_table_are_selected,
    the_outputs_are_roots,
    an_unused_output_is_selected,
    another_tables_edited_output_is_retained,
]


def run(model, program):
    model.zero_grad()
    return [x.tolist() for x in program(model, *[x(IDS) for x in model])]


def compare(models, program):
    expected, found = (run(model, program) for model in models)
    assert expected
    torch.testing.assert_close(found, expected, rtol=1e-5, atol=1e-6)


@pytest.mark.parametrize(
    "program",
    [
        a_retained_output_is_edited,
        an_input_is_edited,
        an_unused_table_has_hooks,
        all_weights_are_selected,
        all_outputs_are_selected,
        only_a_later_activation_is_selected,
        each_loss_uses_one_table,
    ],
)
def test_gradients_match_pytorch(models, program):
    compare(models, program)


@pytest.mark.parametrize("program", PARTIAL_PROGRAMS)
def test_a_part_of_a_shared_node_is_refused_once(models, program):
    with refused():
        run(models[1], program)
    compare(models, program)


def test_a_refused_pass_changes_nothing(models):
    def program(model, left, right):
        seen, hidden = [], right.sin()
        hidden.register_hook(seen.append)
        loss = (left * hidden).sum()
        if model is models[1]:
            with refused():
                loss.backward(inputs=[left])
        assert not left.retains_grad
        loss.backward()
        return [*seen, *(x.weight.grad for x in model)]

    compare(models, program)


def test_the_weight_of_an_expected_call_is_part_of_its_node(models):
    model = models[1]
    with refused():
        model[0](IDS).sin().sum().backward(inputs=[model[1].weight])


def test_defer_false_lets_any_pass_select_some_tables(cluster, name):
    with distributed(cluster, name, defer=False) as models:
        for program in PARTIAL_PROGRAMS:
            shared_nodes._separate.clear()  # as in a new program
            count_nodes(models[1])
            compare(models, program)


def test_a_loop_may_select_some_tables_from_its_first_batch(cluster, name):
    with distributed(cluster, name) as models:
        for program in PARTIAL_PROGRAMS:
            compare(models, program)


def take_random_pass(model, seed):
    """Returns the gradients of a selective pass through a random graph."""
    draw, weights = random.Random(seed), [x.weight for x in model]
    values = [table(IDS) for table in model]
    for _ in range(draw.randint(1, 4)):
        values.append(math.prod(draw.sample(values, draw.randint(1, 2))).sin())
    for value in draw.sample(values, 2):
        value.register_hook(lambda grad: grad * 2 + 1)
    roots = draw.sample(values, draw.randint(1, 2))
    inputs = draw.sample(values + weights, draw.randint(1, 3))
    ones = list(map(torch.ones_like, roots))
    model.zero_grad()
    if draw.random() < 0.5:
        grads = torch.autograd.grad(roots, inputs, ones, allow_unused=True)
    else:
        torch.autograd.backward(roots, ones, inputs=inputs)
        grads = [x.grad for x in inputs]
    grads = [*grads, *(x.grad for x in weights)]
    return [x if x is None else torch.tensor(x.tolist()) for x in grads]


def test_random_first_passes_match_pytorch(models):
    """A refused pass must match after another forward pass."""
    plain, model = models
    refusals = 0
    for seed in range(100):
        shared_nodes._separate.clear()  # as in a new program
        try:
            found = {seed: take_random_pass(model, seed)}
        except paramo.FailedPrecondition:
            refusals += 1
            found = {seed: take_random_pass(model, seed)}
        expected = {seed: take_random_pass(plain, seed)}
        torch.testing.assert_close(found, expected, rtol=1e-4, atol=1e-4)
    assert 0 < refusals < 70


def test_only_a_pass_that_selects_a_table_ends_the_sharing(models):
    model, gain = models[1], torch.ones((), requires_grad=True)
    for selected, nodes in ([gain], 1), (list(model.parameters()), 2):
        loss = (model[0](IDS) * model[1](IDS) * gain).sum()
        loss.backward(inputs=selected)
        assert count_nodes(model) == nodes


def test_a_freed_tower_fails_only_the_first_pass_with_a_remedy(models):
    def gradient(model):
        left, right = [table(IDS) for table in model]
        (hidden := right.sin()).sum().backward()
        loss = (left * hidden).sum()
        return torch.autograd.grad(loss, model[0].weight)[0].tolist()

    with refused():
        gradient(models[1])
    assert gradient(models[1]) == gradient(models[0])


def test_a_batched_pass_names_its_table_and_a_remedy(models, name):
    table, eye = models[1][0], torch.eye(2)
    losses = table(IDS).sum(0)

    def gradients(factors, **options):
        return torch.autograd.grad(
            losses, table.weight, factors, True, **options
        )

    message = f"(?s){name}.*one pass for each loss"
    with pytest.raises(paramo.InvalidArgument, match=message):
        gradients(eye, is_grads_batched=True)
    with pytest.raises(paramo.InvalidArgument, match=message):
        torch.vmap(gradients)(eye)


@pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])
def test_second_order_steps_match_or_are_refused(cluster, name, dense):
    second_order.compare(cluster, name, dense)


@pytest.mark.filterwarnings("ignore:Using backward.. with create_graph")
def test_the_graph_of_hashed_keys_lasts_until_it_is_cleared(cluster, name):
    table = remote.Embedding(None, 2, cluster=cluster, name=name)
    plain = torch.optim.SGD(table.parameters(), 0.1)
    sgd = remote.distribute(table, plain, cluster, name=f"{name}-model")
    table(IDS).sin().sum().backward(create_graph=True)
    table.weight.grad = table.weight.grad * 2
    table(IDS - 9).sum().backward()
    sgd.step()
    with pytest.raises(paramo.InvalidArgument, match=f"(?s){name}.*tables="):
        table.weight.grad.sum().backward()
    sgd.zero_grad()
    table(IDS).sin().sum().backward()
    assert not table.weight.grad.requires_grad
    sgd.close()


def test_the_methods_of_sparse_gradients_name_a_remedy(models):
    (table := models[1][0])(IDS).sum().backward()
    for method in table.weight.grad.coalesce, table.weight.grad._values:
        with pytest.raises(paramo.InvalidArgument, match="the grad itself"):
            method()
