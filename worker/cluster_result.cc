// paramo-worker --json on a cluster: writes the result of a job that has ended.
#include <cerrno>
#include <cmath>
#include <fstream>
#include <iostream>

#include "absl/strings/str_cat.h"
#include "client/model/manifest.h"
#include "common/base/status.h"
#include "common/config/json.h"
#include "paramo/records.h"
#include "worker/step/client_status.h"
#include "worker/worker.h"

namespace paramo {
namespace {

// Returns members of a JSON object, each preceded by a comma. Only one worker
// evaluates, so the figures come from the model's record.
absl::StatusOr<std::string> FetchFiguresJson(Cluster& cluster,
                                             const JobFile& job) {
  auto records = Records(cluster, job.table_prefix + ".model").Get({"run"});
  PARAMO_RETURN_IF_ERROR(FromClient(records.status()));
  std::string json;
  for (const auto& [name, value] :
       model::ParseRunMetrics((*records)["run"].value)) {
    absl::StrAppend(&json, ", ", JsonString(name), ": ", JsonNumber(value));
  }
  return json;
}

}  // namespace

absl::Status WriteClusterResult(const WorkerOptions& options) {
  const JobFile& job = options.job;
  PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectWorker(options));
  const Result<JobReport> report = Job::Find(*cluster, job.job);
  PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
  std::string figures;
  if (job.classifier()) {
    PARAMO_ASSIGN_OR_RETURN(figures, FetchFiguresJson(*cluster, job));
  }
  std::ofstream file;
  if (options.json_file != "-") file.open(options.json_file);
  std::ostream& out = options.json_file == "-" ? std::cout : file;
  out << absl::StrCat(
      R"({"event": "result", "job": )", JsonString(job.job),
      R"(, "reference": false, "workers": )", job.workers, R"(, "stopped": )",
      report->phase == JobPhase::kStopped ? "true" : "false", R"(, "epochs": )",
      JsonNumber(std::floor(report->metric_epoch)), R"(, "metric_name": )",
      JsonString(report->metric_name), R"(, "metric": )",
      JsonNumber(report->metric_name.empty() ? NAN : report->metric), figures,
      "}\n");
  return out.flush() ? absl::OkStatus() : ErrnoStatus(errno, options.json_file);
}

}  // namespace paramo
