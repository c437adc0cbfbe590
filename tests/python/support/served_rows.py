"""A small published table, for the tests of a serving process's protocol."""

import functools
import os
import re
from pathlib import Path

import numpy as np
from support.local_cluster import PatientCluster
from support.serving import page, release
from support.tls import SOURCE, messages
from support.versions import describe

import paramo

ROWS = np.random.default_rng(0).random((1000, 32), np.float32)


def publish_rows(store):
    """Publishes ROWS as the table m.rows of the model m."""
    with paramo.connect(PatientCluster(shards=2)) as cluster:
        cluster.table("m.rows", 32).assign(range(len(ROWS)), ROWS)
        describe(cluster, "m", "m.rows")
        release(cluster, "m", store)
    return store


def encode_lookup(keys):
    tables = [{"name": "m.rows", "keys": keys}]
    request = messages()["paramo.v1.LookupRequest"](tables=tables)
    return request.SerializeToString()


def count(local, labels):
    """Returns the metric whose labels end with `labels`."""
    text = page(local.metrics_addresses[0], "/metrics")[1]
    return float(re.search(labels + r"} (\S+)", text)[1])


@functools.cache
def wheel_nghttp2():
    """Returns where deploy/test installs the library that the wheel has."""
    pins = (SOURCE / "deploy/packaging/portable/conda.txt").read_text()
    version = re.search(r"^libnghttp2=(\d+\.\d+\.\d+)$", pins, re.M)[1]
    cache = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(cache, f"paramo/nghttp2-{version}/lib")
