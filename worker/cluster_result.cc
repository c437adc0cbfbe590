// paramo-worker --json on a cluster: writes the result of a job that has ended.
#include <cerrno>
#include <cmath>
#include <fstream>
#include <iostream>

#include "client/model/manifest.h"
#include "common/base/status.h"
#include "common/config/json.h"
#include "paramo/records.h"
#include "worker/step/client_status.h"
#include "worker/worker.h"

namespace paramo {
namespace {

// Only one worker evaluates, so the figures come from the model's record.
absl::Status AddFigures(Cluster& cluster, const JobFile& job,
                        JsonValue& result) {
  auto records = Records(cluster, job.table_prefix + ".model").Get({"run"});
  PARAMO_RETURN_IF_ERROR(FromClient(records.status()));
  for (const auto& [name, value] :
       model::ParseRunMetrics((*records)["run"].value)) {
    result.Set(name, value);
  }
  return absl::OkStatus();
}

absl::Status WriteResultLine(const WorkerOptions& options,
                             const JsonValue& result) {
  std::ofstream file;
  if (options.json_file != "-") file.open(options.json_file);
  std::ostream& out = options.json_file == "-" ? std::cout : file;
  out << result.Dump() << "\n";
  return out.flush() ? absl::OkStatus() : ErrnoStatus(errno, options.json_file);
}

}  // namespace

absl::Status WriteClusterResult(const WorkerOptions& options) {
  const JobFile& job = options.job;
  PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectWorker(options));
  const Result<JobReport> report = Job::Find(*cluster, job.job);
  PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
  JsonValue result = JsonValue::Object(
      {{"event", "result"},
       {"job", job.job},
       {"reference", false},
       {"workers", job.workers},
       {"stopped", report->phase == JobPhase::kStopped},
       {"epochs", std::floor(report->metric_epoch)},
       {"metric_name", report->metric_name},
       {"metric", report->metric_name.empty() ? NAN : report->metric}});
  if (job.classifier()) {
    PARAMO_RETURN_IF_ERROR(AddFigures(*cluster, job, result));
  }
  return WriteResultLine(options, result);
}

absl::Status WriteDayResult(const WorkerOptions& options, uint64_t version,
                            const std::map<std::string, double>& metrics) {
  JsonValue result = JsonValue::Object(
      {{"event", "result"}, {"job", options.job.job}, {"version", version}});
  for (const auto& [name, value] : metrics) result.Set(name, value);
  return WriteResultLine(options, result);
}

}  // namespace paramo
