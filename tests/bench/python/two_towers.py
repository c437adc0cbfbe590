"""Trains the rows and the queries of a two-tower model on synthetic clicks.

Each user likes two topics, and an item's popularity within its topic is
1 / rank. The rows' norms therefore vary widely, as in a real recommender.
"""

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

BATCH = {"softmax": 256, "logistic": 4096}
TOPICS, USERS = 200, 20_000


def train(
    items: int, dim: int, loss: str, steps: int
) -> tuple[NDArray[np.float32], NDArray[np.float32]]:
    """Returns the items' rows [items, dim] and the users' [USERS, dim]."""
    torch.manual_seed(0)
    batch = BATCH[loss]
    likes = torch.randint(TOPICS, (USERS, 2))
    popularity = 1 / torch.arange(1, items // TOPICS + 1)
    towers = [nn.Embedding(rows, dim, sparse=True) for rows in (items, USERS)]
    for tower in towers:
        nn.init.normal_(tower.weight, std=0.05)
    optimizer = torch.optim.Adagrad([x.weight for x in towers], lr=0.1)
    for _ in range(steps):
        user = torch.randint(USERS, (batch,))
        item = likes[user, torch.randint(2, (batch,))]
        item += TOPICS * torch.multinomial(popularity, batch, replacement=True)
        queries, rows = towers[1](user), towers[0](item)
        if loss == "softmax":
            value = nn.functional.cross_entropy(
                queries @ rows.T, torch.arange(batch)
            )
        else:
            others = towers[0](torch.randint(items, (batch,)))
            margins = torch.cat([queries * rows, -queries * others]).sum(1)
            value = -nn.functional.logsigmoid(margins).mean()
        optimizer.zero_grad()
        value.backward()  # type: ignore[no-untyped-call]
        with torch.sparse.check_sparse_tensor_invariants(False):  # type: ignore[no-untyped-call]
            optimizer.step()
    return towers[0].weight.detach().numpy(), towers[1].weight.detach().numpy()
