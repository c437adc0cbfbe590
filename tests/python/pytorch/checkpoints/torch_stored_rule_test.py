"""A version predicts as the module did, or `publish()` raises an error.
`close()` stores the module's values, or names each tensor that it left out.

Plain PyTorch makes the same steps and edits, and is the oracle.
"""

import contextlib
import os
import random
import re
import warnings

import paramo
import pytest
from support import young_cluster

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
import random_edits as edits  # noqa: E402
from random_edits import IDS, Ranker, values_of  # noqa: E402

young_clusters, address, cluster = young_cluster.FIXTURES

PLACEMENTS = ["servers", "allreduce", "replicate", "external"]
LAST_EDITS = [*edits.STORABLE, *edits.CASTS, *edits.RESTRUCTURINGS]
STEP = "step"
ORIGINALS = {"body.weight": "body.parametrizations.weight.original"}


class Twins:
    """Plays each action on a distributed model and on a plain one.

    Attributes:
        history: the oracle's values after the last step and each later edit.
    """

    def __init__(self, cluster, name, placement, prepare=None):
        self.cluster = cluster
        self.name = name
        self.prepare = prepare
        self.model = self.build(0)
        self.oracle = self.build(0)
        self.plain = torch.optim.SGD(self.oracle.parameters(), 0.1)
        own = self.model, torch.optim.SGD(self.model.parameters(), 0.1), cluster
        if placement == "replicate":
            self.optimizer = remote.replicate(*own, name=name)
        else:
            self.optimizer = remote.distribute(*own, name=name, dense=placement)
        self.history = []
        self.seed = 0

    def build(self, seed):
        model = Ranker(seed)
        if self.prepare:
            self.prepare(model, None)
        return model

    def play(self, *actions):
        pairs = (self.oracle, self.plain), (self.model, self.optimizer)
        for action in actions:
            self.seed += 1
            for model, optimizer in pairs:
                if action is STEP:
                    optimizer.zero_grad()
                    (model(IDS) - IDS % 2).square().mean().backward()
                    optimizer.step()
                    self.history.clear()
                else:
                    action(model, Ranker(self.seed))
            self.history.append(values_of(self.oracle))
        return self

    def served(self, **source):
        """Returns the values and the predictions of a stored model."""
        model = self.build(99).eval()
        with remote.attach(model, self.name, **source), torch.no_grad():
            return values_of(model), model(IDS)

    def close(self):
        """Returns the stored values, and the names in the warnings."""
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            self.optimizer.close()
        told = " ".join(str(x.message) for x in caught)
        named = set(re.findall(r"\w+(?:\.\w+)*", told))
        return self.served(cluster=self.cluster)[0], named


def is_close(stored, values):
    """The tolerance is far below the rounding of 16 bits."""
    return (
        values is not None
        and stored.shape == values.shape
        and stored.allclose(values.to(stored), rtol=5e-5, atol=5e-6)
    )


def check_publish(twins, store, is_storable):
    if not is_storable:
        with pytest.raises(paramo.FailedPrecondition, match="export a copy"):
            twins.optimizer.publish(store)
        return
    version = twins.optimizer.publish(store).result()
    _, predictions = twins.served(version=version, store=store)
    with torch.no_grad():
        assert is_close(predictions, twins.oracle.float().eval()(IDS))


def check_close(twins, is_storable):
    stored, named = twins.close()
    present = twins.history[-1]
    assert bool(named) != is_storable
    for name in present.keys() - stored.keys():
        assert name in named, name
    for name, values in stored.items():
        if not is_close(values, present.get(name)):
            assert name in named, name
    return stored


def check_rule(twins, store, actions, is_storable, publishes):
    twins.play(*actions)
    before = [(k, id(x)) for k, x in twins.model.named_parameters()]
    try:
        if publishes:
            check_publish(twins, store, is_storable)
        stored = check_close(twins, is_storable)
    finally:
        with warnings.catch_warnings(), contextlib.suppress(paramo.ParamoError):
            warnings.simplefilter("ignore")
            twins.optimizer.close()
    # No save has changed the module.
    assert before == [(k, id(x)) for k, x in twins.model.named_parameters()]
    for name, values in values_of(twins.model).items():
        wanted = twins.history[-1][name]
        assert values.dtype == wanted.dtype
        torch.testing.assert_close(values, wanted, rtol=1e-2, atol=1e-3)
    return stored


def random_script(choose, last):
    """Returns the actions, and whether their result can be stored."""
    early = choose.choice([None, *edits.IN_TRAINING])
    removal = edits.IN_TRAINING.get(early)
    is_kept = removal and last in edits.SIMPLE and choose.random() < 0.5
    actions = [STEP, early, STEP, STEP, None if is_kept else removal]
    actions += choose.choices(edits.SIMPLE, k=choose.randint(0, 2))
    actions += [last, *choose.choices(edits.SIMPLE, k=choose.randint(0, 1))]
    # A further edit may undo these.
    if last in (edits.cast_all, edits.cast_table, edits.untie):
        actions = actions[: actions.index(last) + 1]
    return list(filter(None, actions)), last in edits.STORABLE and not is_kept


@pytest.mark.parametrize("placement", PLACEMENTS)
@pytest.mark.parametrize(
    "number",
    [0, *(pytest.param(x, marks=pytest.mark.soak) for x in range(1, 9))],
)
def test_random_edits_are_stored_or_named(
    cluster, name, tmp_path, placement, number
):
    own = 10 * number + PLACEMENTS.index(placement)
    choose = random.Random(seed := int(os.environ.get("PARAMO_SEED", own)))
    for index, last in enumerate(LAST_EDITS):
        actions, is_storable = random_script(choose, last)
        if placement == "replicate" and last is edits.replace_table:
            continue  # it has no table
        script = " ".join(getattr(x, "__name__", x) for x in actions)
        print(f"PARAMO_SEED={seed}: {script}")
        twins = Twins(cluster, f"{name}-{index}", placement)
        publishes = choose.random() < 0.5
        stored = check_rule(twins, tmp_path, actions, is_storable, publishes)
        # What was left out has values that the model has had, unrounded.
        for key, values in stored.items():
            had = [x.get(key, x.get(f"{key}_orig")) for x in twins.history]
            had.append(twins.history[0].get(ORIGINALS.get(key)))
            assert any(is_close(values, x) for x in had), key
        cluster.models.delete(twins.name)


@pytest.mark.parametrize("placement", PLACEMENTS)
def test_a_model_that_was_pruned_before_its_start_is_stored_with_its_mask(
    cluster, name, tmp_path, placement
):
    twins = Twins(cluster, name, placement, prepare=edits.apply_mask)
    check_publish(twins.play(STEP, edits.assign_data), tmp_path, True)
    check_publish(twins.play(edits.remove_mask), tmp_path, False)
    stored, named = twins.close()
    assert {"body.weight", "body.weight_mask", "body.weight_orig"} <= named
    assert all(is_close(x, twins.history[1][k]) for k, x in stored.items())


@pytest.mark.parametrize("placement", PLACEMENTS)
def test_training_goes_on_after_a_version_of_another_layer(
    cluster, name, tmp_path, placement
):
    twins = Twins(cluster, name, placement).play(STEP, STEP)
    heads = {x: x.head for x in (twins.model, twins.oracle)}
    check_publish(twins.play(edits.replace_layer), tmp_path, True)
    for model, head in heads.items():
        model.train().head = head
    check_close(twins.play(STEP), is_storable=True)
