// Waits until a cluster has finished reacting to what a test has done.
// tests/python/support/settling.py has the same conditions for Python.
#pragma once

#include "absl/status/status.h"
#include "tests/integration/cluster/harness.h"

namespace paramo::test {

struct SettleOptions {
  int servers = 0;        // the number that must be up
  bool balances = false;  // the coordinator's balancer is on
};

// Returns when every server that is up has the newest state, every shard is
// served, and no repair, drain or move is pending. A shard may lack replicas
// only if too few servers are up.
//
// Errors: DEADLINE_EXCEEDED  kHangLimit has passed; names what was pending
absl::Status Settle(const Peer& coordinator, const SettleOptions& options);

}  // namespace paramo::test
