"""Runs survive outages and restarts, also several of them in one thread."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.combinations import covering
from support.relay import Relay
from support.waiting import wait_until

torch = pytest.importorskip("torch")

from support.replicas import (  # noqa: E402
    WAIT,
    Net,
    assert_matches,
    die,
    in_threads,
    member_of,
    reference,
    train,
    wrap,
)
from torch import nn  # noqa: E402

import paramo  # noqa: E402
from paramo.torch import replicate  # noqa: E402

torch.set_num_threads(1)


@pytest.fixture
def relay(address):
    with Relay(address) as relay:
        yield relay


def has_expired(cluster, name):
    """Whether a joiner with another size finds the run's group empty."""
    with pytest.raises(paramo.ParamoError) as error:
        cluster.group(f"{name}-job", 9, timeout=0.2)
    return "1 of 9 members" in error.value.message


@pytest.mark.leases_expire
@pytest.mark.parametrize("hybrid", [False, True])
def test_all_leases_expire_and_no_step_is_lost(cluster, relay, name, hybrid):
    both = threading.Barrier(2, timeout=WAIT)

    def work(own, member):
        model = Net(seed=member)
        # With min_workers=2, an expiry on a busy machine changes no step.
        options = {"workers": 2, "min_workers": 2, "lease": 3 if hybrid else 2}
        optimizer, scheduler = wrap(
            model, own, hybrid, name=name, rank=member, **options
        )
        with optimizer:
            train(model, optimizer, scheduler, member, 2)
            if both.wait() == 0:
                relay.set_up(False)
                wait_until(lambda: has_expired(cluster, name))
            both.wait()
            with torch.no_grad():  # only the servers can report the expiry
                while hybrid and not member_of(optimizer).job.has_expired():
                    model.words(torch.tensor([0])).sum().item()
            both.wait()
            relay.set_up(True)
            train(model, optimizer, scheduler, member, 5)
            if not hybrid:  # peers must agree on it again
                member_of(optimizer).group.abort()
            train(model, optimizer, scheduler, member, 6)
        return model.state_dict()

    states = in_threads(relay.address, 2, work)
    assert_matches(states, reference(hybrid, [(0, 1)] * 6))


@pytest.mark.leases_expire
def test_a_silent_worker_cannot_save_over_its_successor(address, relay, name):
    options = {"name": name, "checkpoint_steps": 1, "lease": 0.5}
    with (
        paramo.connect(relay.address, timeout=WAIT) as far,
        paramo.connect(address, timeout=WAIT) as near,
    ):
        model, successor = Net(), Net(seed=1)
        silent, scheduler = wrap(model, far, False, **options)
        train(model, silent, scheduler, 0, 2)
        silent.checkpoint()
        relay.set_up(False)
        wait_until(lambda: has_expired(near, name))
        options |= {"lease": 60, "existing": "resume"}
        optimizer, scheduler = wrap(successor, near, False, **options)
        with optimizer:
            relay.set_up(True)
            with pytest.raises(paramo.FailedPrecondition, match="took over"):
                member_of(silent).saves.save()  # as if it was stopped here
            die(silent)
            train(successor, optimizer, scheduler, 1, 3)
    expected = reference(False, [[0], [0], [1]])
    assert_matches([successor.state_dict()], expected)


@pytest.mark.leases_expire
def test_a_run_restarts_with_fewer_workers(address, name):
    def work(cluster, member, end):
        model = Net(seed=member)
        options = {"workers": 2, "checkpoint_steps": 1, "lease": lease}
        options["existing"] = "resume"
        optimizer, scheduler = wrap(
            model, cluster, False, name=name, rank=member, **options
        )
        train(model, optimizer, scheduler, member, end)
        optimizer.checkpoint()
        die(optimizer)
        return model.state_dict()

    lease = 60
    in_threads(address, 2, lambda cluster, member: work(cluster, member, 2))
    lease = 0.5  # the grace is two leases
    states = in_threads(address, 1, lambda cluster, _: work(cluster, 0, 4))
    assert_matches(states, reference(False, [(0, 1), (0, 1), [0], [0]]))


class Gan:
    """The gradient of each model's `probe` shows who contributed to a step."""

    def __init__(self, seed, freezes):
        random = torch.Generator().manual_seed(seed)
        self.models, self.freezes, self.together = {}, freezes, 0
        for key in "gd":
            model = nn.Sequential(nn.Linear(2, 2), nn.Tanh(), nn.Linear(2, 2))
            model.probe = nn.Parameter(torch.zeros(2))
            for parameter in model.double().parameters():
                parameter.data.normal_(generator=random)
            self.models[key] = model
        self.optimizers = {
            key: torch.optim.SGD(model.parameters(), 1e-3, momentum=0.5)
            for key, model in self.models.items()
        }

    def state_dict(self):
        return {"together": self.together}

    def load_state_dict(self, state):
        self.together = state["together"]

    def loss(self, key, step, member):
        random = torch.Generator().manual_seed(2 * step + member)
        noise, real = torch.randn(2, 4, 2, generator=random).double()
        critic, fake = self.models["d"], self.models["g"](noise)
        critic.requires_grad_(key == "d" or not self.freezes)
        if key == "d":
            loss = (critic(fake.detach()) - critic(real)).tanh().mean()
        else:
            loss = critic(fake).neg().tanh().mean()
        critic.requires_grad_(True)
        return loss + self.models[key].probe[member]

    def states(self):
        return nn.ModuleDict(self.models).state_dict()


def lose_next_trailer(optimizer):
    """The peer commits the round and goes on to its other run."""
    group, rounds = member_of(optimizer).group, member_of(optimizer)._rounds

    def all_gather(array):
        rows = paramo.Group.all_gather(group, array)
        if rounds._sealed_in:
            del group.all_gather
            group.abort()
            raise paramo.Aborted("the test lost this result")
        return rows

    group.all_gather = all_gather


@pytest.mark.leases_expire
@covering(order=["dg", "gd", "dddg"], freezes=[False, True])
def test_a_worker_of_two_runs_is_replaced(address, name, order, freezes):
    history = []  # of worker 0: the model, its step, and the contributors

    def live(cluster, member, is_doomed):
        gan = Gan(member, freezes)
        runs = {
            key: replicate(
                gan.models[key],
                optimizer,
                cluster,
                name=f"{name}-{key}",
                workers=2,
                rank=member,
                state=[gan] if key == order[-1] else [],
                bucket_bytes=8,
                lease=60,
                timeout=WAIT,
            )
            for key, optimizer in gan.optimizers.items()
        }
        last = runs[order[-1]]
        while gan.together < 5:
            if is_doomed and last.steps == 1:
                lose_next_trailer(runs[order[0]])
            if is_doomed and last.steps == 2:
                return [die(run) for run in runs.values()]
            for key in order:
                run, probe = runs[key], gan.models[key].probe
                run.zero_grad()
                gan.loss(key, step := run.steps, member).backward()
                members = probe.grad.nonzero()[:, 0].tolist()
                if member == 0:
                    history.append((key, step, members))
                gan.together += run is last and len(members) == 2
                run.step()
        for run in runs.values():
            run.close()
        return gan.states()

    def work(cluster, member):
        if member == 1:
            live(cluster, member, is_doomed=True)
        return live(cluster, member, is_doomed=False)

    states = in_threads(address, 2, work)
    assert all(x[2] == [0, 1] for x in history[: 2 * len(order) - 1])
    assert all(x[2] == [0, 1] for x in history[-len(order) :])
    one = Gan(0, freezes)
    for key, step, members in history:
        one.optimizers[key].zero_grad()
        (sum(one.loss(key, step, x) for x in members) / len(members)).backward()
        one.optimizers[key].step()
    assert_matches(states, one.states())


def test_a_worker_that_fell_behind_does_not_train_a_finished_run(address, name):
    is_finished = threading.Event()

    def work(cluster, member):
        model = Net()
        options = {"name": name, "workers": 2, "rank": member}
        optimizer, scheduler = wrap(model, cluster, False, **options)
        if member == 0:
            with optimizer:
                train(model, optimizer, scheduler, member, 1)
            return is_finished.set()
        for _ in range(2):  # a stand-in misses the step and the end of the run
            member_of(optimizer).attend(sits_out=True)
        is_finished.wait(WAIT)
        with pytest.raises(paramo.FailedPrecondition, match="is finished"):
            with optimizer:
                train(model, optimizer, scheduler, member, 1)

    in_threads(address, 2, work)


def test_a_spare_does_not_repeat_a_run_that_left_no_save(cluster, name):
    def join():
        model = nn.Linear(1, 1)
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        options = {"max_workers": 2, "lease": 60, "timeout": WAIT}
        return replicate(model, optimizer, cluster, name=name, **options)

    optimizer = join()
    with ThreadPoolExecutor(1) as pool:
        late = pool.submit(join)
        with pytest.raises(paramo.Aborted, match="is joining"):
            wait_until(member_of(optimizer).group.barrier)
        optimizer.leave()  # as a script does that ends without close()
        with pytest.raises(paramo.FailedPrecondition, match="ended while"):
            late.result()
