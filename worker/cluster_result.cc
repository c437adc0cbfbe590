// paramo-worker --json on a cluster: writes the result of a job that has ended.
#include <cerrno>
#include <cmath>
#include <filesystem>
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

absl::Status WriteDayResult(const WorkerOptions& options,
                            const DayResult& day) {
  JsonValue result = JsonValue::Object(
      {{"event", "result"},
       {"job", options.job.job},
       {"day", day.day},
       {"version", day.version == 0 ? JsonValue() : JsonValue(day.version)},
       {"promoted", day.is_promoted}});
  if (!day.refusal.empty()) result.Set("refusal", day.refusal);
  for (const auto& [name, value] : day.metrics) result.Set(name, value);
  return WriteResultLine(options, result);
}

// Any other file may be an input that was named by mistake.
void RemoveEarlierResult(const std::string& json_file) {
  namespace fs = std::filesystem;
  constexpr std::string_view kStart = R"({"event": )";
  std::error_code ignored;
  if (json_file == "-" || !fs::is_regular_file(json_file, ignored)) return;
  std::string start(kStart.size(), '\0');
  std::ifstream(json_file).read(start.data(), std::ssize(start));
  if (start != kStart) return;
  if (fs::is_symlink(json_file, ignored) || !fs::remove(json_file, ignored)) {
    fs::resize_file(json_file, 0, ignored);
  }
}

}  // namespace paramo
