"""The state machine's actions on versions, and what each version must hold."""

import copy
import dataclasses

import pytest
from life_model import assert_same, build
from support.replicas import WAIT
from support.waiting import wait_until

import paramo
import paramo.torch

KEEP = 2


@dataclasses.dataclass
class Releases:
    """The versions under one name. They outlive the model."""

    versions: paramo.Versions
    oracles: dict = dataclasses.field(default_factory=dict)  # by number
    production: list = dataclasses.field(default_factory=list)  # oldest first

    def add(self, version, oracle):
        assert version.number == max(self.oracles, default=0) + 1
        assert (version.step, version.run) == (oracle.steps, oracle.label)
        self.oracles[version.number] = copy.deepcopy(oracle)
        kept = {*sorted(self.oracles)[-KEEP:], *self.production[-2:]}
        self.oracles = {x: self.oracles[x] for x in sorted(kept)}
        earlier, self.production = self.production, []
        for number in filter(kept.__contains__, earlier):
            self.push(number)

    def push(self, number):
        if self.production[-1:] != [number]:
            self.production.append(number)


class VersionActions:
    """At most one name is served at a time, by a real serving replica."""

    def __init__(self, machine):
        self.machine, self.random = machine, machine.random
        self.models = machine.admin.models
        self.releases, self.served = {}, None
        self.readers = {}  # of each version, by name and number

    def choices(self):
        if not self.releases:
            return [self.publish] * 3
        actions = [self.publish, self.publish, self.promote, self.promote]
        actions += [self.rollback, self.serve, self.branch]
        return actions + [self.resume_version] * (not self.machine.name)

    def check(self):
        for releases in self.releases.values():
            found = releases.versions.list()
            assert [x.number for x in found] == list(releases.oracles)
            aliased = [x.number for x in found if x.aliases]
            assert aliased == releases.production[-1:]
        for (name, number), (model, _) in self.readers.items():
            expected = self.releases[name].oracles[number].model.values()
            assert_same(model.values(), expected, f"version {number} of {name}")
        if self.served:
            releases, model, attached = self.served
            number = releases.production[-1]
            wait_until(lambda: attached.refresh() or attached.version == number)
            expected = releases.oracles[number].model.values()
            assert_same(model.values(), expected, f"served version {number}")

    def close(self):
        if self.served:
            self.served[2].close()
        self.served = None

    def end(self):
        self.close()
        for _, attached in self.readers.values():
            attached.close()

    def read(self, name, number):
        """Attaches a new version, and closes those that retention deleted."""
        machine, kept = self.machine, self.releases[name].oracles
        for gone in [
            x for x in self.readers if x[0] == name and x[1] not in kept
        ]:
            self.readers.pop(gone)[1].close()
        model = build(machine.admin, kept[number], machine.seed())
        options = {"version": number, "store": machine.store}
        attached = paramo.torch.attach(model, name, **options)
        self.readers[name, number] = model, attached

    def any_version(self):
        name = self.random.choice(sorted(self.releases))
        return name, self.random.choice(list(self.releases[name].oracles))

    # Actions

    def publish(self):
        machine, store = self.machine, self.machine.store
        name = machine.name or machine.any_model()
        if machine.name and self.random.random() < 0.7:
            futures = machine.on_workers(
                lambda worker: worker.optimizer.publish(store, keep=KEEP)
            )
            (version,) = filter(None, (x.result(WAIT) for x in futures))
        else:
            with machine.saved(name):
                version = self.models.publish(
                    name, store, keep=KEEP, continuous=True
                )
        releases = Releases(self.models.versions(name))
        releases = self.releases.setdefault(name, releases)
        releases.add(version, machine.oracles[name])
        self.read(name, version.number)
        return version.number

    def promote(self):
        name, number = self.any_version()
        releases = self.releases[name]
        others = releases.oracles.keys() - releases.production[-1:]
        number = self.random.choice(sorted(others) or [number])
        releases.versions.promote(number)
        releases.push(number)
        return releases

    def rollback(self):
        releases = self.releases[self.any_version()[0]]
        if len(releases.production) > 1:
            releases.versions.rollback()
            releases.production.pop()
        else:
            with pytest.raises((paramo.FailedPrecondition, paramo.NotFound)):
                releases.versions.rollback()

    def serve(self):
        self.close()
        releases = self.promote()
        oracle = releases.oracles[releases.production[-1]]
        model = build(self.machine.admin, oracle, self.machine.seed())
        attached = paramo.torch.attach(
            model, releases.versions.model, store=self.machine.store
        )
        self.served = releases, model, attached

    def branch(self):
        (name, number), target = self.any_version(), self.machine.new_name()
        self.models.branch(name, number, target, store=self.machine.store)
        oracle = self.releases[name].oracles[number]
        self.machine.add(target, copy.deepcopy(oracle))

    def resume_version(self, *version):
        name, number = version or self.any_version()
        self.models.resume(name, number, store=self.machine.store)
        oracle = self.releases[name].oracles[number]
        self.machine.add(name, copy.deepcopy(oracle))
