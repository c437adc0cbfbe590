"""Paramo, a parameter server: pull rows, push gradients.

>>> import paramo
>>> with paramo.connect(getfixture("address")) as cluster:
...     table = cluster.table("user", dim=16, rule=paramo.Adagrad(lr=0.05),
...                           init=paramo.Uniform(0.01))
...     table.pull([3, 1, 3]).shape
(3, 16)
"""

from paramo import _processor  # noqa: F401  # must precede _core
from paramo import _cxx_library  # noqa: F401
from paramo import _core
from paramo.cluster import Cluster, connect
from paramo.compression import CompressedAllReduce
from paramo.dense import Dense
from paramo.erasure import Erasure
from paramo.errors import (Aborted, AlreadyExists, Cancelled, DataLoss,
                           DeadlineExceeded, FailedPrecondition,
                           InvalidArgument, NotFound,
                           ParamoError, PermissionDenied, ResourceExhausted,
                           SchemaMismatch, SessionExpired, StaleRead,
                           Unauthenticated, Unavailable)
from paramo.features import feature_key
from paramo.federated import Federation
from paramo.futures import Future
from paramo.gossip import Gossip, GossipState
from paramo.group import Group
from paramo.job import Job, Shard
from paramo.local import LocalCluster
from paramo.local_replicas import LocalReplicas
from paramo.models import Models
from paramo.nccl import Nccl
from paramo.records import Record, RecordInfo, Records
from paramo.row_state import RowBatch
from paramo.rules import (BSP, FTRL, SGD, SSP, Adagrad, Adam, AdamW, Async,
                          Constant, Initializer, Momentum, Nesterov, Normal,
                          PartialRowwiseAdam, RMSprop, Round, RowwiseAdagrad,
                          Rule, Schedule, Sync, TruncatedNormal,
                          UncorrectedAdam, Uniform, UniformRange, Xavier, Zeros)
from paramo.serving import (Lookup, Replicas, ServedTable, ServedTopK,
                            ServedVersion)
from paramo.snapshot import (CreatedSnapshot, RestorePlan, SnapshotInfo,
                             SnapshotProgress, SnapshotSchedule, SnapshotStore)
from paramo.table import Ack, Table, TopK
from paramo.versions import AliasChange, Version, Versions

__version__ = _core.VERSION


__all__ = [
    "Aborted", "Ack", "Adagrad", "Adam", "AdamW", "AlreadyExists", "Async", "BSP",
    "Cancelled", "Cluster", "CompressedAllReduce", "Constant",
    "CreatedSnapshot", "DataLoss",
    "DeadlineExceeded", "Dense", "Erasure", "FTRL", "FailedPrecondition",
    "Federation", "Future",
    "Gossip", "GossipState", "Group",
    "Initializer", "InvalidArgument", "Job", "LocalCluster", "LocalReplicas",
    "Lookup", "Models", "Momentum",
    "Nccl", "Nesterov", "Normal", "NotFound", "ParamoError", "PermissionDenied",
    "PartialRowwiseAdam",
    "RMSprop", "Record", "RecordInfo", "Records", "Replicas",
    "ResourceExhausted", "RestorePlan", "Round", "RowBatch",
    "RowwiseAdagrad",
    "Rule", "SGD", "SSP", "Schedule", "SchemaMismatch", "ServedTable",
    "ServedTopK", "ServedVersion", "SessionExpired", "Shard",
    "SnapshotInfo", "SnapshotProgress", "SnapshotSchedule", "SnapshotStore",
    "StaleRead", "Sync", "Table", "TopK", "Unauthenticated", "Unavailable",
    "TruncatedNormal", "UncorrectedAdam", "Uniform", "UniformRange", "Xavier",
    "Zeros", "connect",
    "AliasChange", "Version", "Versions",
    "feature_key",
]
