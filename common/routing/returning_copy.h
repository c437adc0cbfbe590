// Decides what becomes of a copy of a shard whose server returns (rules 3.18 to
// 3.20). The coordinator asks about the in-sync replicas, and a replica asks
// about its own copy before it follows a primary. No lock, clock or I/O.
#pragma once

#include <optional>
#include <span>
#include <string>

#include "absl/strings/string_view.h"
#include "common/base/ids.h"
#include "common/routing/commit_position.h"

namespace paramo {

// As DataLoss.Cause in cluster.proto. A later cause affects more tables.
enum class LossCause { kCrash, kUnsyncedWrites, kIncompleteCopy };

struct ReturningCopy {
  bool is_in_sync = false;  // under this incarnation or an ended one
  bool is_of_history = true;
  bool is_confirmed = false;  // see RestartCheck
  bool is_damaged = false;
  bool conflicts = false;        // that was found earlier, or by a checksum
  bool has_final_files = false;  // see ReplicaReport in control.proto
  // If its incarnation has ended, the worst that its server may have lost.
  std::optional<LossCause> claimed_loss = std::nullopt;
  CopyEnd end = {};
  // The last record that the copy knows to be committed. That is a lower bound:
  // a backup hears of commits late, and a crash forgets the latest ones.
  CopyEnd committed = {};
  CopyEnd last_change = {};  // the last record after those that is no no-op
};

struct ShardKnowledge {
  Epoch term = 0;
  CommitPosition committed = {};  // the highest that the coordinator knows
  CopyEnd erased = {};            // the end of a copy that has every erasure
  bool has_one_replica = false;
  std::span<const UncheckedTakeover> takeovers = {};
};

enum class ReturnVerdict {
  kFollows,          // the primary may overwrite the copy
  kIsKept,           // untouched, until an operator chooses a copy
  kReplacesPrimary,  // the primary is dropped
  kLeads,            // may lead, and has every acknowledged record
  kLeadsUnproven,    // may lead, but a longer copy is kept
  kLeadsWithLoss,    // may lead, and data loss is recorded
  kReturns,          // the shard continues once all its replicas are back
  kIsRecoverable,    // likewise, but only with the operator's consent
  kIsOutdated,       // does not lead
  kWaits,            // for a better copy or an operator
};

// A row of the table in docs/internals/replication.md.
struct ReturnCase {
  absl::string_view name;
  bool (*applies)(const ReturningCopy& copy, const ShardKnowledge& shard);
  ReturnVerdict verdict;
};

// Returns the table's first case that applies. The last one always does.
const ReturnCase& JudgeReturn(const ReturningCopy& copy,
                              const ShardKnowledge& shard);

// For the log, after "the copy": "is kept (case committed_more)".
std::string DescribeReturn(const ReturnCase& judged);

}  // namespace paramo
