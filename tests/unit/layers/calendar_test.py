"""Checks that the product reads calendar time only where it needs a date.

Leases, heartbeats, deadlines and elapsed times use common/clock, or
time.monotonic() in Python, because a machine's date can be set at any time.
Whatever stamps or deletes data uses a Calendar, which has the cluster's date.
"""

import re
import sys
from pathlib import Path

SOURCE_TREES = ("client", "common", "server", "worker")
# Each file that may read calendar time, and the date that it needs.
DATES = {
    "client/cli/cluster_health.cc": "expiry of certificates",
    "client/cli/commands/doctor.cc": "checks the date itself",
    "client/model/copy_version.cc": "retention by the date in a name",
    "client/model/versions.cc": "history of an alias, and retention",
    "client/python/paramo/trace.py": "aligns the traces of several hosts",
    "client/snapshot/copy.cc": "stored time of a copy",
    "client/snapshot/inspect.cc": "retention of unfinished snapshots",
    "common/base/log.cc": "time of a log line",
    "common/blob/s3_client.cc": "signatures, and expiry of credentials",
    "common/clock/calendar.cc": "reads the host's date",
    "common/clock/calendar.h": "declares that function",
    "common/tls/authority.cc": "expiry of certificates",
    "common/tls/credentials.cc": "start of a certificate's validity",
    "server/coordinator/dashboard/health_json.cc": "expiry of certificates",
    "server/coordinator/dashboard/server_poller.cc": "time axis of charts",
    "server/coordinator/dates/date_keeper.cc": "votes on the date",
    "server/service/control/coordinator_link.cc": "votes on the date",
    "server/serving/replica.cc": "age of the current version",
    "worker/reference_run.cc": "ages of saved rows",
    "worker/step/stored/table_rows.cc": "ages of loaded rows",
    "worker/step/trace.cc": "aligns the traces of several hosts",
}
READS = {
    "c++": re.compile(
        r"absl::(Now|GetCurrentTimeNanos)\b|(system|high_resolution)_clock"
        r"|ReadHostDate"
        r"|CLOCK_REALTIME|gettimeofday|\btime\((nullptr|NULL|0|&\w+)\)"
    ),
    "python": re.compile(
        r"\btime\.time(_ns)?\b|from time import .*\btime(_ns)?\b"
        r"|\b(datetime|date)\.(now|utcnow|today)\b"
    ),
}
# Abseil's timed waits and gRPC's std::chrono deadlines use calendar time. No
# file needs them: see Deadline, GrpcDeadline and TimeUntil.
WAITS = re.compile(r"With(Timeout|Deadline)\(|ToChronoTime|[.>]deadline\(\)")
LANGUAGES = {".cc": "c++", ".cu": "c++", ".h": "c++", ".py": "python"}


def main(root):
    readers, waiters = set(), set()
    for tree in SOURCE_TREES:
        for path in (root / tree).rglob("*"):
            if path.suffix not in LANGUAGES:
                continue
            text, name = path.read_text(), str(path.relative_to(root))
            if READS[LANGUAGES[path.suffix]].search(text):
                readers.add(name)
            if path.suffix != ".py" and WAITS.search(text):
                waiters.add(name)
    unlisted = sorted(readers - DATES.keys())
    assert not unlisted, f"use steady time, or list the date: {unlisted}"
    assert not waiters, f"these wait in calendar time: {sorted(waiters)}"
    unused = sorted(DATES.keys() - readers)
    assert not unused, f"these no longer read calendar time: {unused}"


if __name__ == "__main__":
    main(Path(sys.argv[1]))
