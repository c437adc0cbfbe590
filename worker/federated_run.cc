// paramo-worker with strategy federated: a site with --site, else the owner.
#include <cstdio>
#include <future>

#include "absl/strings/str_join.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/data/stop_request.h"
#include "worker/federated/site_loop.h"
#include "worker/step/client_status.h"
#include "worker/worker.h"

namespace paramo {
namespace {

absl::Status RunSites(const WorkerOptions& options,
                      const FederationOptions& federation,
                      const FlatModel& model, const std::atomic<bool>& stop) {
  PARAMO_ASSIGN_OR_RETURN(Workload work,
                          OpenWorkload(options.job, options.device));
  PARAMO_ASSIGN_OR_RETURN(const auto sites, SelectSites(work, options.site));
  if (sites.size() > 1 && (work.devices || !options.weights_file.empty())) {
    return absl::InvalidArgumentError(
        "a GPU and --save-weights require a single --site, not a range");
  }
  DeferStops();
  Learner learner(work, model, stop);
  std::vector<std::future<absl::Status>> others;
  for (size_t i = 1; i < sites.size(); ++i) {
    others.push_back(std::async(std::launch::async, [&, i] {
      absl::Status status = RunSite(federation, sites[i], learner).status();
      if (!status.ok())
        LogError("site %s: %s", sites[i].name, status.message());
      return status;
    }));
  }
  PARAMO_ASSIGN_OR_RETURN(const auto values,
                          RunSite(federation, sites[0], learner));
  for (auto& other : others) PARAMO_RETURN_IF_ERROR(other.get());
  if (options.weights_file.empty()) return absl::OkStatus();
  return model.Save(options.weights_file, values);
}

absl::Status FollowRounds(const Federation& federation,
                          const std::atomic<bool>& stop) {
  FederationReport seen;
  while (!seen.finished()) {
    if (stop) return absl::CancelledError("interrupted");
    Result<FederationReport> report = federation.Describe(seen.version);
    PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
    std::fputs(report->ProgressSince(seen).c_str(), stdout);
    std::fflush(stdout);
    seen = *std::move(report);
  }
  const auto noise = seen.warnings.find("only_noise");
  if (noise == seen.warnings.end()) return absl::OkStatus();
  return absl::FailedPreconditionError(noise->second);
}

absl::Status RunOwner(const WorkerOptions& options,
                      const FederationOptions& target, const FlatModel& model,
                      const std::atomic<bool>& stop) {
  const FederatedSettings& settings = options.job.federated;
  DeferStops();
  const Result<Federation> federation = Federation::Open(target);
  PARAMO_RETURN_IF_ERROR(FromClient(federation.status()));
  PARAMO_RETURN_IF_ERROR(FromClient(federation->Create(
      settings.text, model.layout, {model.initial.data(), model.shared})));
  LogInfo(
      "federation %s expects %d sites (federated.sites); start each with "
      "--site NAME",
      target.name, settings.sites);
  PARAMO_RETURN_IF_ERROR(FollowRounds(*federation, stop));
  const Result<std::vector<float>> values = federation->FetchModel();
  PARAMO_RETURN_IF_ERROR(FromClient(values.status()));
  if (values->size() != model.shared) {
    return absl::AbortedError("the federation was replaced by another");
  }
  if (!options.weights_file.empty()) {
    PARAMO_RETURN_IF_ERROR(model.Save(options.weights_file, *values));
  }
  // Only a simulation has central test data.
  if (settings.simulation.partition.empty() ||
      !settings.local_tensors.empty()) {
    return absl::OkStatus();
  }
  PARAMO_ASSIGN_OR_RETURN(Workload work,
                          OpenWorkload(options.job, options.device));
  PARAMO_ASSIGN_OR_RETURN(
      const double metric,
      Learner(work, model, stop).Evaluate(WholeSite(work, "").test, *values));
  std::printf("global %s %.4f\n", work.metric_name, metric);
  return absl::OkStatus();
}

// A federation keeps the key function that it was created with. If it does not
// exist yet, its owner will create it with the current one.
absl::Status AdoptKeyVersion(const FederationOptions& target, JobFile& job) {
  if (job.dense()) return absl::OkStatus();
  const Result<Federation> federation = Federation::Open(target);
  PARAMO_RETURN_IF_ERROR(FromClient(federation.status()));
  std::string layout;
  const Status fetched = federation->FetchModel(&layout).status();
  if (fetched.code() == Code::kNotFound) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(FromClient(fetched));
  job.example_format.key_version = FlatModel::KeyVersionOf(layout);
  return absl::OkStatus();
}

absl::Status RunRole(WorkerOptions options, const FederationOptions& federation,
                     const std::atomic<bool>& stop) {
  PARAMO_RETURN_IF_ERROR(AdoptKeyVersion(federation, options.job));
  PARAMO_ASSIGN_OR_RETURN(const FlatModel model, FlatModel::Make(options.job));
  return options.site.empty() ? RunOwner(options, federation, model, stop)
                              : RunSites(options, federation, model, stop);
}

}  // namespace

absl::Status RunFederated(const WorkerOptions& options,
                          const std::atomic<bool>& stop) {
  FederationOptions federation;
  federation.name = options.job.job;
  federation.addresses = absl::StrJoin(options.addresses, ",");
  federation.tls_dir = tls::DirectoryOf(options.tls);
  federation.interrupted = [&stop] { return stop.load(); };
  federation.log = [](const std::string& line) { LogWarning("%s", line); };
  absl::Status status = RunRole(options, federation, stop);
  if (!absl::IsCancelled(status)) return status;
  return absl::CancelledError(
      "stopped by a signal; the federation continues, and this command rejoins "
      "it");
}

absl::Status CheckFederatedFlags(const WorkerOptions& options) {
  if (options.job.strategy != Strategy::kFederated) {
    if (options.site.empty()) return absl::OkStatus();
    return absl::InvalidArgumentError("--site requires strategy federated");
  }
  if (options.reference || !options.trace_dir.empty() ||
      options.slow_factor != 1) {
    return absl::InvalidArgumentError(
        "strategy federated does not support --reference, --trace-dir or "
        "--slow-factor");
  }
  if (options.predict_file.empty() || !options.load_file.empty()) {
    return absl::OkStatus();
  }
  return absl::InvalidArgumentError(
      "with strategy federated, --predict requires --load-weights");
}

}  // namespace paramo
