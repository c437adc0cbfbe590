// A named stage: staging tables that outlast a restore, and that several
// processes can fill. See docs/internals/restore.md.
#pragma once

#include <memory>

#include "absl/functional/function_ref.h"
#include "absl/time/time.h"
#include "client/snapshot/stage_records_internal.h"
#include "client/snapshot/staging_tables_internal.h"
#include "paramo/snapshot.h"

namespace paramo::client {

class Session;

// One process's view of the stage. Part 0 calls Lead and the others Follow, and
// then all call RunRounds. Any of them can fail and start again.
//
// Errors: those of StageRecords and StagingTables; CANCELLED by the progress
//         callback. Threads: one.
class Stage {
 public:
  // The arguments outlive the stage.
  Stage(Cluster& cluster, StagingTables& tables, const RestoreOptions& options);

  // Returns the stored plan, which is empty if the stage does not exist.
  absl::StatusOr<v1::LoadPlan> FetchPlan() const;

  // Continues the stored plan if it is for the same work. Otherwise replaces it
  // with one that reuses what the stage holds.
  absl::StatusOr<v1::LoadPlan> Lead(const v1::Manifest& manifest,
                                    absl::Time now);
  // Waits for the plan of part 0.
  // Errors: DEADLINE_EXCEEDED after 10 minutes, or after 20 s if part 0 seems
  //         to have published the stage.
  absl::StatusOr<v1::LoadPlan> Follow(const v1::Manifest& manifest);
  // The rounds that this part had finished when Lead or Follow returned.
  uint32_t rounds_done() const { return rounds_done_; }

  // Calls `load` for each round that this part has not finished, when all parts
  // have finished the round before. Part 0 also waits for the last round.
  // Errors: those of `load`; ABORTED if another process has replaced the plan
  //         or taken this part.
  using LoadFunction =
      absl::FunctionRef<absl::Status(size_t, const std::shared_ptr<Session>&)>;
  absl::Status RunRounds(LoadFunction load);

  // Drops the records, once the tables are published.
  absl::Status Remove();

 private:
  // Whether the plan is for this snapshot and these options.
  bool Matches(const v1::LoadPlan& plan, const v1::Manifest& manifest) const;
  // Whether the cluster has a table under the name that this restore gives it.
  bool HasRestoredTable(const v1::Manifest& manifest) const;
  // Returns the plan with those tables that still hold what it says.
  absl::StatusOr<v1::LoadPlan> FindIntactTables(const v1::LoadPlan& plan);
  // Returns false if the state was outdated.
  absl::StatusOr<bool> RunRound(StageState& state, LoadFunction load);
  absl::Status TakenOver() const;

  Cluster& cluster_;
  StagingTables& tables_;
  const RestoreOptions& options_;
  const StageRecords records_;
  uint64_t plan_version_ = 0;  // of the plan that Lead or Follow returned
  uint32_t rounds_done_ = 0;
};

}  // namespace paramo::client
