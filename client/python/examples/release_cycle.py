"""Trains, publishes, validates, promotes and rolls back under an HTTP service.

    python release_cycle.py

It starts its own cluster and serving replicas, and kills one process of each
while clients send requests. Every response must equal what the trainer's model
predicted when it published the version that the response names.
"""

import collections
import contextlib
import http.client
import http.server
import json
import os
import random
import signal
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import torch
from torch import Tensor, nn

import paramo
import paramo.torch

USERS, ITEMS, GENRES, CLIENTS = 60, 30, 3, 4


class Shop(nn.Module):
    """Two tables, a dense layer and buffers, which all change in training."""

    def __init__(self) -> None:
        super().__init__()
        self.users, self.items = nn.Embedding(USERS, 8), nn.Embedding(ITEMS, 8)
        self.head = nn.Sequential(nn.BatchNorm1d(8), nn.Linear(8, 1))

    def forward(self, users: Tensor, items: Tensor) -> Tensor:
        logits: Tensor = self.head(self.users(users) * self.items(items))
        return logits[:, 0]


# A user clicks the items of one genre. A fifth of the pairs are held out.
PAIRS = torch.cartesian_prod(torch.arange(USERS), torch.arange(ITEMS))
CLICKS = (PAIRS[:, 0] % GENRES == PAIRS[:, 1] % GENRES).float()
HELD_OUT = PAIRS.sum(1) % 5 == 0


class Trainer:
    def __init__(self, cluster: paramo.Cluster, store: str) -> None:
        self.model, self.store = Shop(), store
        plain = torch.optim.Adagrad(self.model.parameters(), lr=0.3)
        self.optimizer = paramo.torch.distribute(
            self.model, plain, cluster, name="shop"
        )
        self.predictions: dict[int, Tensor] = {}  # [USERS, ITEMS] by version

    def train(self, steps: int, labels: Tensor = CLICKS) -> float:
        for _ in range(steps):
            batch = torch.multinomial((~HELD_OUT).float(), 256)
            self.optimizer.zero_grad()
            loss = nn.functional.binary_cross_entropy_with_logits(
                self.model(*PAIRS[batch].T), labels[batch]
            )
            loss.backward()  # type: ignore[no-untyped-call,unused-ignore]
            self.optimizer.step()
        return loss.item()

    def next_version(self, labels: Tensor = CLICKS) -> paramo.Version:
        loss = self.train(40, labels)
        with torch.no_grad():
            predictions = self.model.eval()(*PAIRS.T).view(USERS, ITEMS)
        self.model.train()
        pending = self.optimizer.publish(self.store, metrics={"loss": loss})
        self.train(5, labels)  # while the version is written
        version: paramo.Version | None = pending.result()
        assert version is not None, "there is no other worker"
        self.predictions[version.number] = predictions
        return version


def release(versions: paramo.Versions, candidate: paramo.Version) -> None:
    """Promotes a version if it predicts the held-out clicks."""
    model = Shop()
    with paramo.torch.attach(
        model, "shop", version=candidate, store=versions.store
    ):
        correct = (model(*PAIRS[HELD_OUT].T) > 0) == CLICKS[HELD_OUT]
    accuracy = correct.float().mean().item()
    if is_good := accuracy > 0.8:
        versions.promote(candidate, notes=f"accuracy {accuracy:.2f}")
    verdict = "promoted" if is_good else "rejected"
    print(f"version {candidate.number}: accuracy {accuracy:.2f}, {verdict}")


@contextlib.contextmanager
def http_service(replicas: str) -> Iterator[int]:
    """Answers GET /USER with the scores of all items. Yields its port."""
    model = Shop()
    attached = paramo.torch.attach(
        model, "shop", replicas=replicas, refresh_every=0.1, deadline=60
    )

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            users = torch.full((ITEMS,), int(self.path[1:]))
            with attached.pin() as version:
                scores = model(users, torch.arange(ITEMS)).tolist()
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(json.dumps([version, scores]).encode())

    with (
        attached,
        http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server,
    ):
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


class Clients:
    """Send requests, never repeat one, and check each response."""

    def __init__(self, port: int, predictions: dict[int, Tensor]) -> None:
        self._port, self._predictions = port, predictions
        self._changed, self._done = threading.Condition(), threading.Event()
        self.outcomes: list[str] = []

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor(CLIENTS) as pool:
            loops = [pool.submit(self._loop) for _ in range(CLIENTS)]
            try:
                yield
            finally:
                self._done.set()
        for loop in loops:
            loop.result()

    def wait_for(self, version: int) -> None:
        """Returns after 50 further responses from this version."""
        with self._changed:
            first, wanted = len(self.outcomes), f"version {version}"
            if not self._changed.wait_for(
                lambda: self.outcomes[first:].count(wanted) >= 50, 120
            ):
                raise TimeoutError(collections.Counter(self.outcomes[first:]))
        print(f"serving {wanted}")

    def _loop(self) -> None:
        while not self._done.wait(0.01):
            outcome = self._request(random.randrange(USERS))
            with self._changed:
                self.outcomes.append(outcome)
                self._changed.notify()

    def _request(self, user: int) -> str:
        connection = http.client.HTTPConnection("127.0.0.1", self._port)
        try:
            connection.request("GET", f"/{user}")
            version, scores = json.load(connection.getresponse())
        except (OSError, ValueError, http.client.HTTPException):
            return "failed"
        finally:
            connection.close()
        error = torch.tensor(scores) - self._predictions[version][user]
        return f"version {version}" if error.abs().max() < 1e-4 else "mixed"


def main(stack: contextlib.ExitStack) -> collections.Counter[str]:
    store = stack.enter_context(tempfile.TemporaryDirectory())
    local = stack.enter_context(paramo.LocalCluster(servers=3))
    cluster = stack.enter_context(paramo.connect(local.address))
    trainer, versions = Trainer(cluster, store), paramo.Versions("shop", store)
    release(versions, trainer.next_version())

    replicas = stack.enter_context(
        paramo.LocalReplicas("shop", store, shards=2, copies=2)
    )
    port = stack.enter_context(http_service(replicas.address))
    clients = Clients(port, trainer.predictions)
    with clients.running():
        clients.wait_for(1)

        print("killing a server")
        pids = {x["process"]: x["pid"] for x in local.processes}
        os.kill(pids["server-1"], signal.SIGKILL)
        release(versions, trainer.next_version())
        print("killing a serving replica")
        replicas.kill(0)
        clients.wait_for(2)

        release(versions, trainer.next_version(labels=1 - CLICKS))  # bad data
        clients.wait_for(2)

        print("stopping the training cluster, and rolling back")
        trainer.optimizer.close()
        cluster.close()
        local.close()
        versions.rollback(notes="sales fell")
        replicas.restart(0)
        clients.wait_for(1)
    return collections.Counter(clients.outcomes)


if __name__ == "__main__":
    torch.manual_seed(0)
    with contextlib.ExitStack() as resources:
        outcomes = main(resources)
    failed, mixed = outcomes["failed"], outcomes["mixed"]
    print(f"{outcomes.total()} requests, {failed} failed, {mixed} mixed")
    raise SystemExit(1 if failed or mixed else 0)
