"""Splits a data set into non-IID sites, for federated experiments."""

import numpy as np
from numpy.typing import ArrayLike, NDArray

from paramo.errors import InvalidArgument


def dirichlet_partition(labels: ArrayLike, sites: int, alpha: float = 0.5,
                        seed: int = 0) -> list[NDArray[np.intp]]:
    """Divides each label's examples in Dirichlet(alpha) proportions.

    `labels` is [n]. Returns each site's example indices. A small `alpha` gives
    a site few labels, and possibly no examples. Training and test labels get
    the same proportions from the same seed.

    Raises:
        InvalidArgument: `labels` is not [n], or a number is not positive.
    """
    labels, order = _shuffled(labels, sites, alpha, seed)
    random = np.random.default_rng(seed)
    owner = np.empty(len(labels), np.intp)
    for label in np.unique(labels):
        examples = order[labels[order] == label]
        ends = np.cumsum(random.dirichlet([alpha] * sites))[:-1] * len(examples)
        owner[examples] = np.searchsorted(ends, np.arange(len(examples)) + 0.5)
    return [order[owner[order] == site] for site in range(sites)]


def shard_partition(labels: ArrayLike, sites: int, shards: int = 2,
                    seed: int = 0) -> list[NDArray[np.intp]]:
    """Sorts the examples by label and deals `shards` equal runs to each site.

    Shapes and errors are those of `dirichlet_partition`.
    """
    labels, order = _shuffled(labels, sites, shards, seed)
    runs = np.array_split(order[np.argsort(labels[order], kind="stable")],
                          sites * shards)
    owner = np.empty(len(labels), np.intp)
    deal = np.random.default_rng(seed).permutation(len(runs)) % sites
    for run, site in zip(runs, deal, strict=True):
        owner[run] = site
    return [order[owner[order] == site] for site in range(sites)]


def _shuffled(labels: ArrayLike, sites: int, parameter: float,
              seed: int) -> tuple[NDArray[np.intp], NDArray[np.intp]]:
    """Returns the labels as class numbers, and a random order."""
    if np.ndim(labels) != 1 or sites < 1 or not 0 < parameter < np.inf:
        raise InvalidArgument("a partition needs labels of shape [n], and "
                              "positive values of sites, alpha and shards")
    classes = np.unique(np.asarray(labels), return_inverse=True)[1]
    return classes, np.random.default_rng([seed, 1]).permutation(len(classes))
