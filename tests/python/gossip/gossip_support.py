"""Gossip peers in the threads of one process."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import paramo


def on_all(peers, call):
    with ThreadPoolExecutor(len(peers)) as pool:
        return list(pool.map(call, peers))


def mix(peers, rounds=1):
    on_all(peers, lambda peer: [peer.mix() for _ in range(rounds)])


def finish(peers):
    on_all(peers, lambda peer: peer.finish())


class Peers(contextlib.ExitStack):
    """Closes the peers that it has created."""

    def add(self, model, size, seeds=(), **options):
        peer = paramo.Gossip(
            "test",
            model,
            size,
            seeds=seeds,
            **{"timeout": 60, "failure_timeout": 30, **options},
        )
        self.callback(peer.close)
        return peer

    def form(self, models, **options):
        """One peer per row, each knowing only the one before it."""
        peers = []
        for model in models:
            seeds = [peer.address for peer in peers[-1:]]
            peers.append(self.add(model, len(models), seeds, **options))
        on_all(peers, paramo.Gossip.join)
        return peers
