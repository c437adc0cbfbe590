"""The DeepFM of servers_bench.py, for any framework's tensors.

A key's row holds its linear weight and then its vector. Each numeric column has
such a row too, which is a dense parameter and is scaled by the column's value.
"""

import dataclasses
import itertools
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from click_files import COUNTS
from servers_data import COLUMNS

DIM, HIDDEN, LR = 16, [64, 32], 0.05
WIDTH = 1 + DIM
FIELDS = COLUMNS + COUNTS
ROW_SCALE = 0.01  # Initial rows are uniform within this bound.

Tensor = Any


@dataclasses.dataclass
class Operators:
    constant: Callable[[np.ndarray], Tensor]
    matmul: Callable[[Tensor, Tensor], Tensor]
    square: Callable[[Tensor], Tensor]
    relu: Callable[[Tensor], Tensor]
    concat: Callable[[list[Tensor], int], Tensor]


def initial_dense() -> list[np.ndarray]:
    """Returns the numeric columns' rows, and each layer's matrix and bias."""
    random = np.random.default_rng(0)
    arrays = [random.uniform(-ROW_SCALE, ROW_SCALE, COUNTS * WIDTH)]
    for shape in itertools.pairwise([FIELDS * WIDTH, *HIDDEN, 1]):
        bound = np.sqrt(6 / sum(shape))  # Xavier's initialization
        arrays.append(random.uniform(-bound, bound, shape))
        arrays.append(np.zeros(shape[1]))
    return [array.astype(np.float32) for array in arrays]


class DeepFM:
    """Selects and sums by multiplying with constant matrices.

    PaddlePaddle's slices and reductions are slower than those products.
    """

    def __init__(self, operators: Operators) -> None:
        def constant(array: np.ndarray) -> Tensor:
            return operators.constant(array.astype(np.float32))

        self._operators = operators
        is_weight = np.eye(WIDTH, 1)
        is_vector = 1 - is_weight
        all_vectors = np.tile(is_vector, (FIELDS, 1))
        self._widen = constant(np.kron(np.eye(COUNTS), np.ones(WIDTH)))
        self._sum_fields = constant(np.tile(np.eye(WIDTH), (FIELDS, 1)))
        self._pick_weight = constant(is_weight)
        self._half_vector = constant(is_vector / 2)
        self._half_vectors = constant(all_vectors / 2)
        self._hide_weights = constant(np.tile(all_vectors, HIDDEN[0]))

    def logits(
        self, rows: Tensor, numbers: Tensor, dense: Sequence[Tensor]
    ) -> Tensor:
        """Maps rows [n, COLUMNS * WIDTH] and numbers [n, COUNTS] to [n, 1]."""
        ops = self._operators
        numeric_rows, *layers = dense
        scaled = ops.matmul(numbers, self._widen) * numeric_rows
        fields = ops.concat([rows, scaled], 1)
        total = ops.matmul(fields, self._sum_fields)
        linear = ops.matmul(total, self._pick_weight)
        # The products of all pairs: (square of the sum - sum of squares) / 2.
        pairs = ops.matmul(ops.square(total), self._half_vector)
        pairs = pairs - ops.matmul(ops.square(fields), self._half_vectors)
        return linear + pairs + self._mlp(fields, layers)

    def _mlp(self, fields: Tensor, layers: list[Tensor]) -> Tensor:
        ops = self._operators
        first, *matrices = layers[0::2]
        first_bias, *biases = layers[1::2]
        output = ops.matmul(fields, first * self._hide_weights) + first_bias
        for matrix, bias in zip(matrices, biases, strict=True):
            output = ops.matmul(ops.relu(output), matrix) + bias
        return output
