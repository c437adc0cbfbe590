// Checks and converts the protocol messages that Membership receives and
// stores.
#pragma once

#include <map>
#include <optional>
#include <vector>

#include "absl/status/status.h"
#include "server/coordinator/placement/replica_sets.h"

namespace paramo {
namespace v1 {
class HeartbeatRequest;
class PendingMoves;
class PositionReport;
class RegisterServerRequest;
class ReplicaReport;
class Server;
class ServerRoom;
class Shard;
class StorageReport;
}  // namespace v1

// Checks what does not depend on the cluster. Errors: INVALID_ARGUMENT.
absl::Status ValidateRegistration(const v1::RegisterServerRequest& request);

// Returns nothing for a kind of report that this build does not know.
std::optional<ReplicaNews> ReadReplicaNews(const v1::HeartbeatRequest& beat,
                                           const v1::ReplicaReport& report);

std::map<ShardId, CopyPosition> ReadCopyPositions(
    const v1::PositionReport& report);
// By earlier incarnation of the server, the worst that it may have lost.
std::map<uint64_t, LossCause> ReadClaimedLosses(const v1::Server& server);
// Copies the proofs of the incarnations that an in-sync set still names.
void FillFormerIncarnations(const v1::RegisterServerRequest& request,
                            const std::vector<ReplicaSet>& sets,
                            v1::Server& server);

ReplicaSet ReadReplicaSet(const v1::Shard& shard);
// Sets all fields but `id` and `min_insync`.
void FillReplicaSet(const ReplicaSet& set, v1::Shard* shard);

// Caps the count, so that sums over a cluster cannot overflow.
int64_t ReadByteCount(uint64_t bytes);
StorageNews ReadStorageNews(const v1::StorageReport& report);

Grace ReadGrace(const v1::Server& server);
// Returns whether `server` has changed.
bool UpdateGrace(const std::optional<Grace>& grace, v1::Server& server);

void FillRoom(const ServerRoom& room, v1::ServerRoom& message);
void FillMoves(const PendingMoves& moves, v1::PendingMoves& message);
void FillVerdict(const ServerVerdict& verdict, v1::Server& server);

}  // namespace paramo
