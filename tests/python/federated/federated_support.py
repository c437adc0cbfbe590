"""Sites that a test advances one protocol step at a time."""

import contextlib

import numpy as np
from support.waiting import wait_until

import paramo


class Sites(contextlib.ExitStack):
    """Creates a federation from zeros. Site i always sends `updates[i]`."""

    def __init__(self, address, name, updates, weights=None, **settings):
        super().__init__()
        self.updates = np.array(updates, np.float32)
        self.models = np.zeros_like(self.updates)
        self.settings = {"sites": len(updates), "rounds": 1} | settings
        self.owner = paramo.Federation(name, address, timeout=60)
        self.create()
        self.sites = [
            self.enter_context(self.owner.join(
                model, f"s{i}", weight=weights[i] if weights else 1))
            for i, model in enumerate(self.models)]
        self.active = set(range(len(updates)))
        self.trained = []

    def create(self, **changes):
        self.owner.create(np.zeros_like(self.models[0]),
                          **self.settings | changes)

    def step(self, *indices, wait=5):
        for i in indices or sorted(self.active):
            task = self.sites[i].poll(wait)
            if task == "train":
                self.trained.append(i)
                self.models[i] += self.updates[i]
                self.sites[i].submit()
            elif task == "evaluate":
                self.sites[i].report({"index": i})

    def leave(self, *indices):
        for i in indices:
            self.sites[i].close()
            self.active.remove(i)

    def finish(self):
        def finished():
            self.step(wait=0)
            return self.owner.describe().state in ("done", "budget_spent")

        wait_until(finished)
        return self.owner.describe()

    @property
    def model(self):
        return self.owner.weights()["0"]


def random_updates(sites, size, seed=0):
    """Multiples of 1/256, whose sums are exact in float and in fixed point."""
    return np.random.default_rng(seed).integers(-999, 999, (sites, size)) / 256
