// A model's training summary in a cluster, from the start of a job to its
// end (docs/formats/model.md).
// Errors: those of the cluster.
#pragma once

#include <atomic>
#include <memory>
#include <string>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "paramo/job.h"
#include "paramo/records.h"
#include "worker/step/stored/model_state.h"
#include "worker/step/uses/step_uses.h"
#include "worker/step/workload.h"

namespace paramo {

// Stored models depend on these names.
inline constexpr char kSummaryRecord[] = "worker/history";
inline constexpr char kFinalSummaryRecord[] = "worker/final-history";

// The records in PREFIX.model.
Records RecordsOf(Cluster& cluster, const JobFile& job);
// An absent record is empty, and has version 0.
absl::StatusOr<Record> FetchRecord(const Records& records, const char* name);
// Whether the record `name` is still `mark`. A worker removes a mark before it
// drops the table that belongs to the mark.
absl::StatusOr<bool> IsStillSet(const Records& records, const char* name,
                                const Record& mark);

// Before a new job: gives the tags the uses of exactly the finished jobs, and
// drops what the last job stored for model.l2.
absl::Status SettleLastJob(Cluster& cluster, const JobFile& job);

// Compares the tags with the summary `record` that a new job starts from.
absl::Status ReviewUseTags(Cluster& cluster, const JobFile& job,
                           const std::string& record);

// Sets the tags of all loaded rows, and returns the rest of the file's summary.
absl::StatusOr<std::string> LoadUseTags(Cluster& cluster, const JobFile& job,
                                        const ModelState& file);

// Counts the uses of the keys. Returns null if the job has nothing to learn
// with model.l2.
// Errors: also those of AwaitJobStart and CountUses.
absl::StatusOr<std::unique_ptr<StepUses>> StartUses(
    Cluster& cluster, const Workload& work, Job& job,
    const std::atomic<bool>& stop);

// Stores the summary after the job, which takes effect when the next job
// starts, and finishes the run in the same commit. `uses` is the result of
// StartUses.
absl::Status StoreFinalSummary(Cluster& cluster, const Workload& work,
                               StepUses* uses, const std::string& summary,
                               const Evaluation& held_out);

// Returns the summary for a file, with the keys of `weights`.
absl::StatusOr<std::string> FetchFinalSummary(Cluster& cluster,
                                              const JobFile& job,
                                              const TableState& weights);

// Drops the counts of a deleted job, unless the next job needs them to undo
// its tags.
absl::Status DropCountsIfUnused(Cluster& cluster, const JobFile& job);

// Drops the counts if the job is over and has stored its summary.
absl::Status DropCountsIfDone(Cluster& cluster, const JobFile& job);

}  // namespace paramo
