// From the inside of a call to what a person is told.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "client/core/calls/call.h"
#include "paramo/options.h"
#include "common/routing/shard_map.h"
#include "paramo/status.h"

namespace paramo::client {

// The reason of a pull that timed out while its job's sync policy held it.
inline constexpr char kSlowWorkersReason[] = "slow_workers";

inline constexpr char kFullQuotaHint[] =
    "delete rows or tables of that prefix, or ask an admin to raise the quota; "
    "`paramo quota list` shows its use";

// "push of table ads has waited 5.0 s for shards 3, 7 at 127.0.0.1:4001 (2
// attempts; last: UNAVAILABLE: ...)". `map` adds why a shard is not served, and
// the remedy.
std::string DescribeWait(const Call& call, absl::Duration now,
                         const ShardMap* map = nullptr);

// DEADLINE_EXCEEDED with that text. MakeStatus turns the remedy into the hint.
absl::Status TimeoutError(const Call& call, absl::Duration now,
                          const ShardMap* map);

// The cause of some parcel that has not succeeded, or null. A server's limit
// comes before other causes, and a change of primary last.
const absl::Status* CauseOf(const Call& call);

// The outcome of a call whose parcels are all settled; OK when every one was
// answered well.
// A call with a pull_promise has one for its pushes and one for its pulls.
Status MakeStatus(const Call& call, absl::Duration now, bool of_pulls = false);

// The answer of a push that went well everywhere.
PushAck MakeAck(const Call& call);

// Tells the caller what became of the call.
void KeepPromise(Call& call, absl::Duration now);

// What a control-plane call failed with. `action` as in ErrorDetails.
Status FromAbsl(const absl::Status& status, const std::string& action,
                const std::string& table = "");

// What to do about a refusal, from its code and Reason; never empty.
std::string HintFor(Code code, uint32_t reason);

}  // namespace paramo::client
