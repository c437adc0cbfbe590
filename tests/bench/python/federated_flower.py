"""Flower's side of federated_bench.py (flwr 1.42). Prints seconds per round.

Plain rounds use start_server, which keeps a gRPC stream to each client. It does
not support SecAgg+, so the secure round runs in one process without any
transport, which favours Flower. It uses a complete graph, as Paramo does.
"""

import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from copy import deepcopy
from types import SimpleNamespace

os.environ.update(FLWR_TELEMETRY_ENABLED="0", FLWR_DISABLE_UPDATE_CHECK="1",
                  FLWR_LOG_LEVEL="ERROR", no_grpc_proxy="127.0.0.1")

import numpy as np  # noqa: E402
from flwr import client, common, server  # noqa: E402
from flwr.client.mod import secaggplus_mod  # noqa: E402
from flwr.server import workflow  # noqa: E402
from flwr.supercore.task_identity import TaskIdentity  # noqa: E402

MODE, SITES, SIZE = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])


class Client(client.NumPyClient):
    def fit(self, parameters, config):
        return [parameters[0] + np.float32(0.01)], 1000, {}


def context(node):
    return common.Context(1, node, {}, common.RecordDict(), {})


class DirectGrid:
    run = SimpleNamespace(run_id=1)

    def __init__(self):
        TaskIdentity.run_id = TaskIdentity.node_id = TaskIdentity.task_id = 1
        self.app = client.ClientApp(lambda context: Client().to_client(),
                                    mods=[secaggplus_mod])
        self.nodes = {node: context(node) for node in range(2, SITES + 2)}

    def get_node_ids(self):
        return list(self.nodes)

    def send_and_receive(self, messages, timeout=None):
        with ThreadPoolExecutor(os.cpu_count()) as pool:
            return list(pool.map(
                lambda m: self.app(deepcopy(m),
                                   self.nodes[m.metadata.dst_node_id]),
                messages))


def run_client(_):
    client.start_client(server_address=sys.argv[4], client=Client().to_client(),
                        insecure=True)


def measure():
    ends = []

    def record(number, parameters, config):
        ends.append(time.perf_counter())
        assert abs(parameters[0][-1] - number / 100) < 1e-3

    strategy = server.strategy.FedAvg(
        fraction_evaluate=0, min_fit_clients=SITES, min_available_clients=SITES,
        evaluate_fn=record, initial_parameters=common.ndarrays_to_parameters(
            [np.zeros(SIZE, np.float32)]))
    if MODE == "secure":
        secure = workflow.SecAggPlusWorkflow(1.0, 0.6)
        workflow.DefaultWorkflow(secure)(DirectGrid(), server.LegacyContext(
            context(1), server.ServerConfig(1), strategy))
        return ends[1] - ends[0]
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    # The clients start when the server evaluates the initial model.
    clients = []

    def start_clients(*arguments):
        clients.append(subprocess.Popen([sys.executable, *sys.argv, address]))
        strategy.evaluate_fn = record

    strategy.evaluate_fn = start_clients
    server.start_server(server_address=address, strategy=strategy,
                        config=server.ServerConfig(5))
    clients[0].wait()
    return (ends[-1] - ends[0]) / 4


if len(sys.argv) > 4:
    with ThreadPoolExecutor(SITES) as threads:
        list(threads.map(run_client, range(SITES)))
else:
    print(measure())
