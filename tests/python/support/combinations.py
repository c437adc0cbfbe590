"""Runs a few combinations of parameters by default, and the rest in soak."""

import itertools

import pytest


def covering(**values):
    """Parametrizes a test with the product of the lists in `values`.

    The default run takes as many combinations as the longest list has values,
    which covers every value of every list. The others get the mark `soak`.
    """
    lists = list(values.values())
    sizes = [len(each) for each in lists]
    chosen = {tuple(turn % x for x in sizes) for turn in range(max(sizes))}
    cases = [
        pytest.param(
            *(each[i] for each, i in zip(lists, indices, strict=True)),
            marks=() if indices in chosen else pytest.mark.soak,
        )
        for indices in itertools.product(*map(range, sizes))
    ]
    return pytest.mark.parametrize(list(values), cases)
