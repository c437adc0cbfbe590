#include "worker/step/stored/run_record.h"

#include <cmath>
#include <map>
#include <optional>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "client/model/manifest_writer.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "common/text/run_label.h"
#include "common/versions/gate.h"
#include "worker/step/client_status.h"
#include "worker/step/stored/stored_summary.h"

namespace paramo {
namespace {

// Returns the standard error in the unit of the figures. A regression's figures
// are roots, and a - b = (a^2 - b^2) / (a + b).
double ComputeLossChangeError(const Workload& work,
                              const Evaluation& held_out) {
  const HeldOutLoss& start = work.start_loss;
  if (!std::isfinite(start.mean)) return NAN;
  const double error = StandardErrorOfRise(start, held_out.loss_in_parts);
  if (!work.job.example_format.regression) return error;
  return error / (std::sqrt(start.mean) + std::sqrt(held_out.loss));
}

std::map<std::string, double> CollectRunMetrics(const Workload& work,
                                                const Evaluation& held_out) {
  std::map<std::string, double> metrics(held_out.figures.begin(),
                                        held_out.figures.end());
  metrics[work.metric_name] = held_out.metric;
  metrics.insert(work.bad_rows.begin(), work.bad_rows.end());
  metrics[versions::kLossChangeError] = ComputeLossChangeError(work, held_out);
  metrics[versions::kTrainExamples] =
      static_cast<double>(work.train_labels.examples);
  metrics[versions::kTrainMeanLabel] = work.train_labels.mean;
  if (work.job.example_format.regression) {
    metrics[versions::kTrainLabelDeviation] = work.train_labels.deviation;
  }
  return metrics;
}

}  // namespace

// The definition keeps ids apart after a recovery has restarted the numbers.
uint64_t RunIdOf(Cluster& cluster, const JobReport& job) {
  const std::string& definition = job.spec.definition;
  const uint64_t hash = HashBytes64(definition.data(), definition.size());
  return Mix64(Mix64(cluster.id() + hash) + job.first_job) | 1;
}

std::string FormatOpenDay(OpenDay day) {
  return absl::StrCat(day.day, " ", day.start);
}

OpenDay ParseOpenDay(const std::string& record) {
  const std::pair<std::string, std::string> words = absl::StrSplit(record, ' ');
  OpenDay day;
  const bool is_valid = absl::SimpleAtoi(words.first, &day.day) &&
                        absl::SimpleAtoi(words.second, &day.start);
  return is_valid ? day : OpenDay();
}

absl::Status StoreRunStart(Cluster& cluster, const JobFile& job, uint64_t id) {
  const Records records = RecordsOf(cluster, job);
  auto found = records.Get({kRunRecord, kOpenDayRecord});
  PARAMO_RETURN_IF_ERROR(FromClient(found.status()));
  const std::string& stored = (*found)[kRunRecord].value;
  const uint64_t day = job.run.day;
  if (job.release.is_set()) {
    const model::RunRecord last = model::ParseRunRecord(stored);
    // A second job of one day would train that day twice.
    if (ParseOpenDay((*found)[kOpenDayRecord].value).day != day ||
        (last.day == day && last.id != id)) {
      return absl::FailedPreconditionError(absl::StrCat(
          "another run changed model ", job.table_prefix,
          " while this worker was starting; run one day at a time"));
    }
  }
  const std::string run = model::FormatRun(
      model::RunPhase::kUnfinished, MakeRunLabel(job.data_file), {}, {id, day});
  if (run == stored) return absl::OkStatus();
  RecordChanges changes = {{kRunRecord, run}};
  if (!job.release.is_set()) changes[kOpenDayRecord] = std::nullopt;
  // A worker that arrives after the final evaluation changes nothing.
  return FromClient(
      records.Commit(changes, {{kFinalSummaryRecord, 0}}).status());
}

absl::Status StoreRunFailure(Cluster& cluster, const JobFile& job, uint64_t id,
                             const std::string& error) {
  const Records records = RecordsOf(cluster, job);
  PARAMO_ASSIGN_OR_RETURN(const Record stored,
                          FetchRecord(records, kRunRecord));
  const model::RunRecord last = model::ParseRunRecord(stored.value);
  if (last.id != id || last.phase != "unfinished") return absl::OkStatus();
  const std::string run = model::WithRunError(stored.value, error);
  const RecordChanges changes = {{kRunRecord, run}};
  // If the expectation fails, a peer has failed or finished.
  return FromClient(
      records.Commit(changes, {{kRunRecord, stored.version}}).status());
}

void FinishedRun::AddTo(RecordChanges& changes) const {
  changes[kRunRecord] = run;
  changes[versions::kGateRecord] = gate;
  if (!days.empty()) changes[versions::kDaysRecord] = days;
}

absl::StatusOr<FinishedRun> DescribeFinishedRun(Cluster& cluster,
                                                const Workload& work,
                                                const Evaluation& held_out) {
  const JobFile& job = work.job;
  auto found = RecordsOf(cluster, job).Get({kRunRecord});
  PARAMO_RETURN_IF_ERROR(FromClient(found.status()));
  const uint64_t id = model::ParseRunRecord((*found)[kRunRecord].value).id;
  FinishedRun finished;
  finished.run =
      model::FormatRun(model::RunPhase::kFinished, MakeRunLabel(job.data_file),
                       CollectRunMetrics(work, held_out), {id, job.run.day});
  finished.gate = versions::EncodeGateFacts(
      {.held_out_examples = static_cast<double>(work.test->examples()),
       .columns = job.run.columns,
       .bounds = job.release.bounds});
  finished.days = job.run.days_record;
  return finished;
}

}  // namespace paramo
