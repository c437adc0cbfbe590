// What an operator sees of the running snapshots, publishes and copies, and
// which of them planned handovers wait for.
#pragma once

#include <cstdint>
#include <set>

#include "absl/status/status.h"
#include "common/tls/identity.h"

namespace paramo {
namespace v1 {
class ListOperationsReply;
class Operation;
}  // namespace v1

class HandoverTurns;
class SnapshotDriver;

// Snapshots.ListOperations and Snapshots.CancelOperation of snapshot.proto.
// Threads: the coordinator's loop.
void ListVisibleOperations(SnapshotDriver& driver, const tls::Identity& caller,
                           const HandoverTurns& turns,
                           v1::ListOperationsReply& reply);
absl::Status CancelVisibleOperation(SnapshotDriver& driver,
                                    const tls::Identity& caller, uint64_t id,
                                    v1::Operation& reply);

// The operations that need their primaries no longer, or whose result nobody
// waits for.
std::set<uint64_t> FindWaivedClaims(const v1::ListOperationsReply& list);

// The error with which a cancelled operation ends.
absl::Status CancelledByOperator();

}  // namespace paramo
