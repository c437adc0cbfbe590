"""A peer that mixes one number until its standard input closes.

The argument holds its options as JSON. Each input line is added to the number,
and answered with the peer's state.
"""

import json
import os
import select
import sys

import numpy as np

import paramo

model = np.zeros(1000, "f4")
peer = paramo.Gossip(
    "test", model, failure_timeout=1, **json.loads(sys.argv[1])
)
print(peer.address, os.getpid(), flush=True)
with peer:
    while True:
        peer.mix()
        if not select.select([sys.stdin], [], [], 0.012)[0]:
            continue
        if not (line := sys.stdin.readline()):
            break
        model += float(line)
        print(
            json.dumps({**peer.state._asdict(), "value": float(model[-1])}),
            flush=True,
        )
