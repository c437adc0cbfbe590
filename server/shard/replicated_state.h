// The state of a shard that is equal on all replicas, and what each log record
// does to it. Step 4 of the data path.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "server/replication/tail.h"
#include "server/shard/rounds/round_hints.h"
#include "server/shard/sessions/job_table.h"
#include "server/shard/sessions/session_table.h"
#include "server/shard/shard_tables.h"

namespace paramo {

// Owns the tables, sessions and jobs of one shard as of the last applied
// record. It lives as long as its shard.
//
// Invariants
//   1. Only Apply and Replace change what is replicated, and the result does
//      not depend on the time or on the role of this server.
//   2. The round of the last record may be unfinished (closed_round.h). The
//      next record finishes it, and so does ShardTables before it gives out
//      rows.
//
// Threads: the shard's strand, except for Check and hints.
class ReplicatedState {
 public:
  using Tables = std::vector<std::unique_ptr<TableShard>>;

  struct Options {
    ShardId shard;
    const Clock& clock;
    const Calendar& calendar;
    ShardCounters& counters;
    RoundBoard& rounds;
    RoundMemory& round_memory;
    PullParking& parking;
    RefuseTask refuse;                              // see SessionTable
    std::function<SessionId()> ended_by_promotion;  // see SessionTable
    std::function<void(const TableShard&)> before_drop;
  };
  explicit ReplicatedState(Options options);
  ~ReplicatedState();

  // Describes what a record changed, so that waiting requests can be resumed.
  struct Changes {
    std::optional<wire::SectionHeader> push;  // it used a sequence number
    ShardJob* job = nullptr;  // a step ended, members changed or a round closed
    TableId table = 0;        // it was created, altered or dropped
  };
  // Applies record applied() + 1. `task` is the push that the record was made
  // from, or null; Apply fills its response. A closed round stays unfinished.
  // After an error the replica must stop.
  // Errors: DATA_LOSS  the record is malformed or does not fit this state
  absl::Status Apply(const Record& record, SectionTask* task, Changes& changes);

  // Offers the unfinished round to other threads through hints(), or finishes
  // it now if it cannot wait.
  void DeferRound();
  void FinishRound();
  ClosedRound* unfinished_round() const { return unfinished_.get(); }

  // Serializes all but the rows (docs/formats/shard_state.md).
  std::string Save(Epoch epoch) const;
  // Checks that Replace can use `saved`.
  // Errors: DATA_LOSS  `saved` is of another shard or format
  absl::Status Check(const v1::ShardState& saved) const;
  // Replaces all state. `saved` has passed Check, or is empty.
  // Errors: as JobTable::Restore
  absl::Status Replace(const v1::ShardState& saved, Tables tables);

  // Returns whether stored rows may contain records that are not yet applied.
  bool rows_are_ahead() const { return applied_.lsn < tables_.newest_stored(); }
  // Returns empty while rows are ahead, and until repeated calls have summed
  // all rows.
  std::optional<uint64_t> Checksum();

  // Refuses the session of a worker that has left its job.
  Refusal CheckMember(const wire::SectionHeader& header,
                      const ClusterView& view) const;

  Lsn applied() const { return applied_.lsn; }
  const LogPosition& position() const { return applied_; }
  const ShardTables& tables() const { return tables_; }
  const SessionTable& sessions() const { return sessions_; }
  const JobTable& jobs() const { return jobs_; }
  // These are for what is local to a replica: dirty and resident rows, gates.
  ShardTables& tables() { return tables_; }
  SessionTable& sessions() { return sessions_; }
  RoundHints& hints() { return hints_; }

 private:
  absl::Status ApplyPush(const Record& record, SectionTask* task,
                         Changes& changes);
  absl::StatusOr<Session*> SessionOf(const wire::SectionHeader& header);
  wire::Outcome ApplyGradient(SectionTask& task, const JobMember* membership);
  absl::Status ApplyRefusal(const Record& record, Changes& changes);
  absl::Status ApplySession(const Record& record);
  absl::Status ApplyCatalogue(const Record& record, Changes& changes);
  absl::Status ApplyMembership(const Record& record, Changes& changes);
  absl::Status ApplyRoundClose(const Record& record, Changes& changes);

  const Options options_;
  LogPosition applied_;
  HistoryId history_ = 0;  // of the last applied record
  ShardTables tables_;
  SessionTable sessions_;
  JobTable jobs_;
  std::unique_ptr<ClosedRound> unfinished_;  // or null
  RoundHints hints_;
};

}  // namespace paramo
