#include "worker/federated/site_loop.h"

#include <algorithm>
#include <cmath>
#include <numeric>

#include "absl/strings/numbers.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/federated/settings.h"
#include "worker/data/shares/partition.h"
#include "worker/federated/site_partition.h"
#include "worker/step/client_status.h"

namespace paramo {
namespace {

absl::Status TrainRound(Site& site, const SiteTask& task, const SiteData& data,
                        Learner& learner, std::vector<float>& values) {
  std::vector<float> trained = values;
  PARAMO_ASSIGN_OR_RETURN(
      const double loss,
      learner.Train(data.train, task.round, learner.work().job.federated.epochs,
                    trained));
  LogInfo("site %s, round %d: loss %.4f", data.name, task.round, loss);
  std::vector<float> update(task.model.size());
  for (size_t i = 0; i < update.size(); ++i) {
    update[i] = data.update_scale * (trained[i] - task.model[i]);
  }
  const Result<bool> accepted = site.Submit(update);
  // A diverged round must not spoil the local tensors for good.
  if (accepted.ok() && *accepted) values = std::move(trained);
  return FromClient(accepted.status());
}

absl::StatusOr<std::vector<float>> FineTuned(const SiteTask& task,
                                             const SiteData& data,
                                             Learner& learner,
                                             std::vector<float> values) {
  const size_t epochs = learner.work().job.federated.fine_tune_epochs;
  PARAMO_RETURN_IF_ERROR(
      learner.Train(data.train, task.round, epochs, values).status());
  return values;
}

absl::Status EvaluateRound(Site& site, const SiteTask& task,
                           const SiteData& data, Learner& learner,
                           const std::vector<float>& values) {
  if (data.test.empty()) return FromClient(site.Report({}).status());
  const std::string name = learner.work().metric_name;
  std::map<std::string, double> metrics;
  PARAMO_ASSIGN_OR_RETURN(metrics[name], learner.Evaluate(data.test, values));
  if (std::isnan(metrics[name])) return FromClient(site.Report({}).status());
  if (learner.work().job.federated.fine_tune_epochs > 0) {
    PARAMO_ASSIGN_OR_RETURN(const auto tuned,
                            FineTuned(task, data, learner, values));
    PARAMO_ASSIGN_OR_RETURN(metrics["fine_tuned_" + name],
                            learner.Evaluate(data.test, tuned));
  }
  return FromClient(site.Report(metrics).status());
}

}  // namespace

SiteData WholeSite(const Workload& work, const std::string& name) {
  SiteData site = {name, std::vector<uint32_t>(work.train->examples()),
                   std::vector<uint32_t>(work.test->examples())};
  std::iota(site.train.begin(), site.train.end(), 0U);
  std::iota(site.test.begin(), site.test.end(), 0U);
  return site;
}

absl::StatusOr<std::vector<SiteData>> SelectSites(const Workload& work,
                                                  const std::string& flag) {
  const FederatedSimulation& simulation = work.job.federated.simulation;
  if (simulation.partition.empty()) return std::vector{WholeSite(work, flag)};
  const size_t count = work.job.federated.sites;
  const size_t dash = flag.find('-');
  size_t first = 0;
  size_t last = 0;
  if (!absl::SimpleAtoi(flag.substr(0, dash), &first) ||
      !absl::SimpleAtoi(flag.substr(dash + 1), &last) || first > last ||
      last >= count) {
    return absl::InvalidArgumentError(absl::StrCat(
        "in a simulation, --site must be a number or a range within 0-",
        count - 1));
  }
  PARAMO_ASSIGN_OR_RETURN(const auto train_labels, LabelsOf(*work.train));
  PARAMO_ASSIGN_OR_RETURN(const auto test_labels, LabelsOf(*work.test));
  const uint64_t seed = work.job.seed;
  const auto train = PartitionSites(simulation, count, seed, train_labels);
  const auto test = PartitionSites(simulation, count, seed, test_labels);
  std::vector<SiteData> sites;
  for (size_t i = first; i <= last; ++i) {
    const float scale = i < simulation.attackers ? simulation.attack_scale : 1;
    sites.push_back(
        {absl::StrCat(i), train[i], test[i], Mix64(Mix64(seed) + i), scale});
  }
  return sites;
}

absl::StatusOr<std::vector<float>> RunSite(const FederationOptions& federation,
                                           const SiteData& data,
                                           Learner& learner) {
  const FederatedSettings& settings = learner.work().job.federated;
  const FlatModel& model = learner.model();
  SiteOptions options = {data.name, model.layout,
                         static_cast<double>(data.train.size()),
                         settings.secure};
  if (settings.privacy) {
    PARAMO_ASSIGN_OR_RETURN(const auto own,
                            federated::ParseSettings(settings.text));
    options.max_epsilon = own.privacy->epsilon;
    options.max_delta = own.privacy->delta;
  }
  const auto joined = Site::Join(federation, options);
  PARAMO_RETURN_IF_ERROR(FromClient(joined.status()));
  LogInfo("site %s joined federation %s with %d examples", data.name,
          federation.name, data.train.size());
  Site& site = **joined;
  std::vector<float> values = model.initial;
  BitGen random(data.seed);
  while (true) {
    PARAMO_RETURN_IF_ERROR(learner.CheckStop());
    const Result<SiteTask> task = site.Poll();
    PARAMO_RETURN_IF_ERROR(FromClient(task.status()));
    if (task->kind == SiteTask::Kind::kNone) continue;
    if (task->model.size() != model.shared) {
      return absl::DataLossError("the global model does not match its layout");
    }
    std::copy(task->model.begin(), task->model.end(), values.begin());
    if (task->kind == SiteTask::Kind::kFinished) {
      return FineTuned(*task, data, learner, std::move(values));
    }
    if (task->kind == SiteTask::Kind::kEvaluate) {
      PARAMO_RETURN_IF_ERROR(EvaluateRound(site, *task, data, learner, values));
    } else if (random.Uniform() >= settings.simulation.dropout) {
      PARAMO_RETURN_IF_ERROR(TrainRound(site, *task, data, learner, values));
    }
  }
}

}  // namespace paramo
