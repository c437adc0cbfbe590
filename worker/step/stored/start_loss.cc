#include "worker/step/stored/start_loss.h"

#include <algorithm>
#include <cstdint>
#include <optional>
#include <string>

#include "absl/time/clock.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "paramo/records.h"
#include "worker/data/record_bytes.h"
#include "worker/step/client_status.h"
#include "worker/step/cluster_tables.h"
#include "worker/step/stored/survey_table.h"

namespace paramo {
namespace {

constexpr absl::Duration kStartLossPoll = absl::Milliseconds(50);
constexpr uint64_t kSettled = UINT64_MAX;

// The bytes of the record, as docs/formats/model.md lists them.
struct StartEntry {
  // A hash of the job's definition. A job that replaces one that never started
  // does not delete the record.
  uint64_t job = 0;
  uint64_t claimant = kSettled;  // the rank that is evaluating
  HeldOutLoss loss = {};
};

// The record as one job sees it. Borrows the cluster.
class StartRecord {
 public:
  StartRecord(Cluster& cluster, const std::string& prefix,
              const std::string& definition)
      : records_(cluster, prefix + ".model"),
        job_(HashBytes64(definition.data(), definition.size())) {}

  // Returns nothing unless this job has written the record.
  absl::StatusOr<std::optional<StartEntry>> Fetch() {
    auto found = records_.Get({kStartLossRecord});
    PARAMO_RETURN_IF_ERROR(FromClient(found.status()));
    const Record& record = (*found)[kStartLossRecord];
    version_ = record.version;
    absl::string_view bytes = record.value;
    StartEntry entry;
    if (!record_bytes::Take(bytes, entry) || entry.job != job_) {
      return std::nullopt;
    }
    return entry;
  }

  // Returns false if a peer has changed the record since the last call.
  absl::StatusOr<bool> TryStore(uint64_t claimant, const HeldOutLoss& loss) {
    std::string bytes;
    record_bytes::Put(StartEntry{job_, claimant, loss}, bytes);
    const auto stored = records_.Commit({{kStartLossRecord, bytes}},
                                        {{kStartLossRecord, version_}});
    PARAMO_RETURN_IF_ERROR(FromClient(stored.status()));
    version_ = stored->value_or(version_);
    return stored->has_value();
  }

 private:
  const Records records_;
  const uint64_t job_;
  uint64_t version_ = 0;
};

absl::StatusOr<bool> IsLivePeer(Job& job, uint64_t rank) {
  const Result<JobReport> report = job.Describe();
  PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
  return std::ranges::any_of(report->workers, [&](const WorkerReport& worker) {
    return worker.live && worker.worker == rank && rank != job.rank();
  });
}

absl::StatusOr<HeldOutLoss> MeasureStart(Cluster& cluster, Job& job,
                                         const Workload& work) {
  job.SetState(WorkerState::kEvaluating);
  ClusterTables tables;
  PARAMO_RETURN_IF_ERROR(tables.Open(cluster, work.job, work.sparse->tables()));
  PARAMO_ASSIGN_OR_RETURN(const HeldOutLoss loss,
                          work.sparse->MeasureLoss(tables.rows()));
  PARAMO_RETURN_IF_ERROR(work.device_status());
  FaultPoint("worker.start.measured");
  const Result<JobReport> report = job.Describe();
  PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
  if (report->examples == 0 && report->data_shards_finished == 0) return loss;
  LogInfo("the job has already trained, so its starting loss is unknown");
  return HeldOutLoss();
}

}  // namespace

absl::StatusOr<HeldOutLoss> AgreeOnStartLoss(Cluster& cluster, Job& job,
                                             const Workload& work,
                                             bool has_model,
                                             const std::atomic<bool>& stop) {
  StartRecord record(cluster, work.job.table_prefix, job.spec().definition);
  while (true) {
    PARAMO_RETURN_IF_ERROR(CheckMember(job, stop));
    PARAMO_ASSIGN_OR_RETURN(const auto entry, record.Fetch());
    if (entry.has_value()) {
      if (entry->claimant == kSettled) return entry->loss;
      PARAMO_ASSIGN_OR_RETURN(const bool waits,
                              IsLivePeer(job, entry->claimant));
      if (waits) {
        job.SetState(WorkerState::kAwaitsWorkers);
        absl::SleepFor(kStartLossPoll);
        continue;
      }
    }
    // An unknown loss is stored too. Otherwise a restarted worker would take
    // the rows of a new model for those of an earlier run.
    HeldOutLoss loss;
    if (has_model) {
      PARAMO_ASSIGN_OR_RETURN(const bool claimed,
                              record.TryStore(job.rank(), loss));
      if (!claimed) continue;
      PARAMO_ASSIGN_OR_RETURN(loss, MeasureStart(cluster, job, work));
    }
    PARAMO_ASSIGN_OR_RETURN(const bool stored, record.TryStore(kSettled, loss));
    if (stored) return loss;
  }
}

}  // namespace paramo
