"""TensorFlow's processes for servers_bench.py.

`Trainer` is the chief, which only schedules steps. The tasks `worker` and `ps`
compute them and hold the variables. $TF_CONFIG has the tasks' addresses.
"""

import numpy as np
import tensorflow as tf
from click_files import COUNTS
from servers_data import COLUMNS, POSSIBLE_KEYS, Dataset
from servers_deepfm import (
    LR,
    ROW_SCALE,
    WIDTH,
    DeepFM,
    Operators,
    initial_dense,
)

OPERATORS = Operators(tf.constant, tf.matmul, tf.square, tf.nn.relu, tf.concat)
# Spreads the cost of scheduling, as `steps_per_execution` does in Keras.
STEPS_PER_CALL = 10
# The operators add no epsilon, so the sums of squares must not begin at zero.
INITIAL_SQUARES = 1e-12

tf.config.threading.set_intra_op_parallelism_threads(1)


def _resolver() -> tf.distribute.cluster_resolver.ClusterResolver:
    return tf.distribute.cluster_resolver.TFConfigClusterResolver()


def serve(task: str) -> None:
    cluster = _resolver().cluster_spec()
    tf.distribute.Server(cluster, task, task_index=0, protocol="grpc").join()


class Parameter(tf.Module):
    """A variable that the server updates with Adagrad."""

    def __init__(self, initial) -> None:
        self.value = tf.Variable(initial)
        shape = self.value.shape
        self.squares = tf.Variable(lambda: tf.fill(shape, INITIAL_SQUARES))

    def push(self, gradient: tf.Tensor) -> None:
        tf.raw_ops.ResourceApplyAdagrad(grad=gradient, **self._rule())

    def push_rows(self, keys: tf.Tensor, gradient: tf.Tensor) -> None:
        tf.raw_ops.ResourceSparseApplyAdagrad(
            indices=keys, grad=gradient, **self._rule()
        )

    def _rule(self) -> dict:
        value, squares = self.value.handle, self.squares.handle
        return {"var": value, "accum": squares, "lr": LR}


def _initial_table() -> tf.Tensor:
    return tf.random.uniform([POSSIBLE_KEYS, WIDTH], -ROW_SCALE, ROW_SCALE)


def _read_column(name: str, step: tf.Tensor, dtype: tf.DType) -> tf.Tensor:
    path = tf.strings.format(name + "-{}", step)
    return tf.io.decode_raw(tf.io.read_file(path), dtype)


class Trainer:
    def __init__(self, data: Dataset) -> None:
        self._data = data
        strategy = tf.distribute.ParameterServerStrategy(_resolver())
        self._scheduler = tf.distribute.coordinator.ClusterCoordinator(strategy)
        with strategy.scope():
            self._table = Parameter(_initial_table)
            self._dense = [Parameter(array) for array in initial_dense()]
        self._deepfm = DeepFM(OPERATORS)
        self._state = tf.train.Checkpoint(table=self._table, dense=self._dense)

    def prepare(self) -> None:
        """Writes raw batches, so that they need not pass through the chief."""
        batches = list(self._data.read("train").batches())
        for step, batch in enumerate(batches):
            for name, column in batch._asdict().items():
                column.tofile(f"{name}-{step}")
        self._steps = len(batches)
        # The first calls trace the function and send it to the worker.
        for _ in range(4):
            self._schedule(0, 0)
        self._scheduler.join()

    def train(self) -> None:
        for first in range(0, self._steps, STEPS_PER_CALL):
            self._schedule(first, min(first + STEPS_PER_CALL, self._steps))
        self._scheduler.join()

    def save(self, folder: str) -> None:
        self._state.write(f"{folder}/model")

    def load(self, folder: str) -> None:
        self._state.read(f"{folder}/model").assert_consumed()

    def score(self, path: str) -> None:
        test = self._data.read("test")
        rows = tf.gather(self._table.value, test.keys)
        dense = [parameter.value for parameter in self._dense]
        np.save(path, self._logits(rows, test.numbers, dense).numpy())

    def _schedule(self, first: int, end: int) -> None:
        bounds = tf.constant(first), tf.constant(end)
        self._scheduler.schedule(self._run_steps, bounds)

    @tf.function
    def _run_steps(self, first: tf.Tensor, end: tf.Tensor) -> None:
        for step in tf.range(first, end):
            self._run_step(step)

    def _run_step(self, step: tf.Tensor) -> None:
        labels = _read_column("labels", step, tf.float32)
        numbers = _read_column("numbers", step, tf.float32)
        # Each distinct key is pulled and pushed once.
        keys, positions = tf.unique(_read_column("keys", step, tf.int64))
        rows = tf.gather(tf.gather(self._table.value, keys), positions)
        dense = [parameter.value.read_value() for parameter in self._dense]
        with tf.GradientTape() as tape:
            tape.watch([rows, dense])
            logits = self._logits(rows, numbers, dense)
            losses = tf.nn.sigmoid_cross_entropy_with_logits(labels, logits)
            loss = tf.reduce_mean(losses)
        of_rows, of_dense = tape.gradient(loss, [rows, dense])
        sums = tf.math.unsorted_segment_sum(of_rows, positions, tf.size(keys))
        self._table.push_rows(keys, sums)
        for parameter, gradient in zip(self._dense, of_dense, strict=True):
            parameter.push(gradient)

    def _logits(self, rows, numbers, dense) -> tf.Tensor:
        rows = tf.reshape(rows, [-1, COLUMNS * WIDTH])
        numbers = tf.reshape(numbers, [-1, COUNTS])
        return tf.squeeze(self._deepfm.logits(rows, numbers, dense), 1)
