"""A `paramo.LocalCluster` for tests in which no server fails."""

import os
from unittest import mock

from support import settling

import paramo

# With TLS, trainers need this to write snapshots to temporary directories.
TRAINER_STORES = {"PARAMO_SNAPSHOT_LOCATIONS": "/"}


class PatientCluster(paramo.LocalCluster):
    """A busy machine does not make it suspect one of its servers.

    Its heartbeats are also rare, because they are most of an idle cluster's
    processor time, and its balancer is off. `faults` controls its fault points.
    """

    def __init__(self, *arguments, faults=None, **options):
        super().__init__(*arguments, **options)
        self._variables = {
            "PARAMO_FAILURE_TIMEOUT": "60s",
            "PARAMO_HEARTBEAT_INTERVAL": "300ms",
            "PARAMO_BALANCE_AFTER": "0s",
            **(TRAINER_STORES if options.get("tls") else {}),
            **(faults.environment if faults else {}),
        }

    def start(self):
        with mock.patch.dict(os.environ, self._variables):
            return super().start()

    def settle(self):
        """Waits as `settling.settle` does."""
        settling.settle(self.address)
