"""The state machine's loads and writes of weights, between any two actions."""

import copy

import torch
from life_model import Net, assert_same, stored_values


class ChangeActions:
    """The cluster gets a change with the next step, save or `close`, so each
    action ends with one of those.

    Args:
        reader: a `RankPool`, whose process reads the stored model.
    """

    def __init__(self, machine, reader):
        self.machine = machine
        self.random = machine.random
        self.reader = reader

    def choices(self):
        if not self.machine.name:
            return []
        saves = [self.change_and_save] * (self.machine.size == 1)
        return [self.change_and_train, self.change_and_close, *saves]

    def change(self, ranks, then=lambda optimizer: None):
        """A worker calls `then` at once, because the load of a table waits
        until the peers load, step or close."""
        machine = self.machine
        kind = self.random.choice([load_all, load_layer, clamp, write_data])
        # One worker cannot load the tables of a model that shares one.
        if kind is load_all and len(ranks) < machine.size:
            if machine.sharing.others(machine.name):
                kind = load_layer
        machine.log.append(f"({kind.__name__} on {list(ranks)})")
        source = Net(machine.seed())
        kind(machine.oracle.model, source)

        def work(worker):
            if worker.rank in ranks:
                kind(worker.model, source)
            then(worker.optimizer)

        machine.on_workers(work)

    def check_stored(self, name):
        machine = self.machine
        [found] = self.reader.run(1, stored_values, machine.address, name)
        expected = machine.oracles[name].model.values()
        assert_same(found, expected, f"{name}, as another process reads it")

    # Actions

    def change_and_train(self):
        self.machine.train()  # a restarted hybrid would ignore a part
        self.change(range(self.machine.size))
        self.machine.train()

    def change_and_save(self):
        machine = self.machine
        machine.train()
        self.change([0], lambda optimizer: optimizer.checkpoint())
        self.check_stored(machine.name)

    def change_and_close(self):
        machine = self.machine
        name = machine.name
        machine.train()
        one = [self.random.randrange(machine.size)]
        ranks = self.random.choice([one, range(machine.size)])
        self.change(ranks, lambda optimizer: optimizer.close())
        machine.oracle.close_run()
        machine.end_workers()
        self.check_stored(name)


def load_all(model, source):
    """Leaves out the hashed rows, which have another format."""
    state = copy.deepcopy(source.state_dict())
    del state["users.weight"]
    model.load_state_dict(state, strict=False)


def load_layer(model, source):
    model.norm.load_state_dict(source.norm.state_dict())


@torch.no_grad()
def clamp(model, _):
    model.twin.bias.clamp_(-0.01, 0.01)


def write_data(model, source):
    for name, parameter in model.named_parameters():
        if not name.startswith(("items", "users")):
            parameter.data.copy_(source.get_parameter(name))
