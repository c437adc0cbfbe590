"""PaddlePaddle's server and worker for servers_bench.py.

Both build the same graph, and take their roles from the environment.
"""

import numpy as np
import paddle
from click_files import COUNTS
from paddle import static
from paddle.distributed import fleet
from paddle.nn import functional
from servers_data import BATCH, COLUMNS, Dataset
from servers_deepfm import LR, WIDTH, DeepFM, Operators, initial_dense

# `embed` is a row's first value, and `embedx` the rest. By default a key gets
# the rest only once it is frequent.
TABLE_SETTINGS = {
    "table_class": "MemorySparseTable",
    "shard_num": 10,
    "accessor.accessor_class": "SparseAccessor",
    "accessor.embedx_threshold": 0,
    "accessor.embed_sgd_param.name": "StdAdaGradSGDRule",
    "accessor.embed_sgd_param.adagrad.learning_rate": LR,
    "accessor.embedx_sgd_param.name": "StdAdaGradSGDRule",
    "accessor.embedx_sgd_param.adagrad.learning_rate": LR,
}
ADAM_LR = 0.001  # The server has no Adagrad for dense parameters.


class Graph:
    """Builds the default program, and distributes it."""

    def __init__(self) -> None:
        paddle.enable_static()
        fleet.init()
        self._initial: dict[str, np.ndarray] = {}
        labels = static.data("labels", [-1, 1])
        numbers = static.data("numbers", [-1, COUNTS])
        keys = static.data("keys", [-1, 1], "int64", lod_level=1)
        self.inputs = [labels, numbers, keys]
        self.logits = self._forward(numbers, keys)
        loss = functional.binary_cross_entropy_with_logits(self.logits, labels)
        adam = paddle.optimizer.Adam(ADAM_LR)
        fleet.distributed_optimizer(adam, _strategy()).minimize(loss)
        self.program = loss.block.program

    def initialize(self, executor: static.Executor) -> None:
        executor.run(static.default_startup_program())
        for name, array in self._initial.items():
            tensor = static.global_scope().var(name).get_tensor()
            tensor.set(array, executor.place)

    def _forward(self, numbers, keys):
        # The table grows as needed, and ignores this number of rows.
        rows = static.nn.sparse_embedding(
            keys, [1024, WIDTH], param_attr=paddle.ParamAttr(name="rows")
        )
        dense = [self._parameter(array) for array in initial_dense()]
        operators = Operators(
            constant=self._constant,
            matmul=paddle.matmul,
            square=paddle.square,
            relu=functional.relu,
            concat=paddle.concat,
        )
        rows = rows.reshape([-1, COLUMNS * WIDTH])
        return DeepFM(operators).logits(rows, numbers, dense)

    def _parameter(self, array: np.ndarray):
        zeros = paddle.nn.initializer.Constant()
        variable = paddle.create_parameter(
            array.shape, "float32", default_initializer=zeros
        )
        self._initial[variable.name] = array
        return variable

    def _constant(self, array: np.ndarray):
        variable = static.create_global_var(
            array.shape, 0, "float32", persistable=True
        )
        self._initial[variable.name] = array
        return variable


def _strategy() -> fleet.DistributedStrategy:
    settings = {
        f"table_parameters.rows.{name}": value
        for name, value in TABLE_SETTINGS.items()
    }
    strategy = fleet.DistributedStrategy()
    strategy.a_sync = True
    strategy.sparse_table_configs = {"rows": settings}
    return strategy


def serve() -> None:
    Graph()
    fleet.init_server()
    fleet.run_server()


class Trainer:
    def __init__(self, data: Dataset) -> None:
        self._data = data
        self._graph = Graph()
        self._executor = static.Executor(paddle.CPUPlace())
        self._graph.initialize(self._executor)
        fleet.init_worker()

    def prepare(self) -> None:
        self._examples = paddle.distributed.InMemoryDataset()
        self._examples.init(
            batch_size=BATCH,
            thread_num=1,
            use_var=self._graph.inputs,
            pipe_command="cat",
        )
        self._examples.set_filelist([str(self._data.paddle_file())])
        self._examples.load_into_memory()

    def train(self) -> None:
        self._executor.train_from_dataset(self._graph.program, self._examples)

    def save(self, folder: str) -> None:
        fleet.save_persistables(self._executor, folder, mode=0)

    def load(self, folder: str) -> None:
        fleet.load_model(folder, mode=0)

    def score(self, path: str) -> None:
        program, logits = self._graph.program, self._graph.logits
        # This call also pulls the dense layers from the server.
        scope = static.global_scope()
        fleet.save_dense_params(self._executor, "dense", scope, program)
        test = self._data.read("test").hashed()
        lengths = [COLUMNS] * len(test.keys)
        keys = paddle.base.create_lod_tensor(
            test.keys.reshape(-1, 1), [lengths], self._executor.place
        )
        feed = {"numbers": test.numbers, "keys": keys}
        forward = program._prune([logits])
        (scores,) = self._executor.run(forward, feed, [logits.name])
        np.save(path, scores.ravel())
