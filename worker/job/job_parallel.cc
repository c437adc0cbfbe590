#include "worker/job/job_parallel.h"

#include <algorithm>
#include <numeric>
#include <string>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/config/yaml.h"
#include "common/rules/rule_table.h"
#include "worker/job/job_file.h"
#include "worker/job/job_strategy.h"

namespace paramo {
namespace {

constexpr int64_t kModelPartsMax = 256;  // the largest group
constexpr int64_t kMicroBatchesMax = 1024;
// Keeps the idle share, (p - 1) / (m + p - 1), below 20%.
constexpr size_t kMicroBatchesPerStage = 4;

absl::Status ReadStageSchedule(const YamlNode& node, PipelineSchedule& out) {
  PARAMO_ASSIGN_OR_RETURN(const std::string text, YamlText(node));
  absl::StatusOr<StageSchedule> passes = ParseStageSchedule(text);
  if (!passes.ok()) return node.Error(passes.status().message());
  out.push_back(*std::move(passes));
  return absl::OkStatus();
}

void ReadPipeline(YamlMap& map, JobFile& job) {
  ParallelSettings& settings = job.parallel;
  map.List("split", [&](const YamlNode& node) -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(const int64_t count, YamlInt(node, {1, INT32_MAX}));
    settings.split.push_back(count);
    settings.parts = std::min<size_t>(settings.split.size(), kModelPartsMax);
    return absl::OkStatus();
  });
  map.Int("stages", settings.parts, {1, kModelPartsMax});
  // `workers` has not been checked yet.
  const size_t batch = job.replicas() > 0 ? job.worker_batch() : 1;
  settings.micro_batches =
      std::min(kMicroBatchesPerStage * settings.parts, batch);
  map.Int("micro_batches", settings.micro_batches, {1, kMicroBatchesMax});

  const YamlNode* schedule = map.Find("schedule");
  if (schedule != nullptr && schedule->kind == YamlNode::Kind::kList) {
    map.List("schedule", [&](const YamlNode& node) {
      return ReadStageSchedule(node, settings.schedule);
    });
    return;
  }
  std::string name = "1f1b";
  map.Choice("schedule", name, {"1f1b", "gpipe"});
  settings.schedule = MakePipelineSchedule(
      name == "gpipe" ? PipelineOrder::kGpipe
                      : PipelineOrder::kOneForwardOneBackward,
      settings.parts, settings.micro_batches);
}

// The place of `key` in the strategy's section, or else of the strategy.
const YamlNode& PlaceOfSetting(const YamlNode& root, const char* key) {
  const YamlNode& strategy = *root.Find("strategy");
  const YamlNode* section = root.Find(strategy.text);
  const YamlNode* node = section != nullptr ? section->Find(key) : nullptr;
  return node != nullptr ? *node : strategy;
}

absl::Status CheckPipeline(const YamlNode& root, const JobFile& job) {
  const auto& [stages, micro_batches, split, schedule] = job.parallel;
  const size_t layers = job.layers.size() - 1;
  if (stages > layers) {
    return PlaceOfSetting(root, "stages")
        .Error(absl::StrCat(
            stages, " stages need a layer each, but the model has ", layers,
            "; lower pipeline.stages or use strategy tensor"));
  }
  if (!split.empty() && (split.size() != stages ||
                         std::reduce(split.begin(), split.end()) != layers)) {
    return PlaceOfSetting(root, "split")
        .Error(absl::StrCat(
            "expected ", stages,
            " counts, one for each stage, that add up to the model's ", layers,
            " layers"));
  }
  if (micro_batches > job.worker_batch()) {
    return PlaceOfSetting(root, "micro_batches")
        .Error(absl::StrCat("must not exceed the ", job.worker_batch(),
                            " examples in a pipeline's batch"));
  }
  const YamlNode& node = PlaceOfSetting(root, "schedule");
  if (schedule.size() != stages) {
    return node.Error(
        absl::StrCat("expected ", stages, " lines, one for each stage"));
  }
  const auto ticks = SimulatePipeline(schedule, micro_batches);
  return ticks.ok() ? absl::OkStatus() : node.Error(ticks.status().message());
}

absl::Status CheckTensorParallel(const YamlNode& root, const JobFile& job) {
  if (FindRule(job.rule)->IsRowwise() || job.clipping.norm > 0) {
    return root.Find("optimizer")
        ->Error(
            "row-wise rules and clipping.norm act on whole blocks, which "
            "strategy tensor splits; use adagrad, clipping.value or strategy "
            "pipeline");
  }
  const size_t layers = job.layers.size() - 1;
  for (size_t layer = 0; layer < layers; ++layer) {
    if (IsColumnParallel(layer, layers) ||
        job.layers[layer] >= job.parallel.parts) {
      continue;
    }
    return PlaceOfSetting(root, "parts")
        .Error(absl::StrCat("cannot split a width of ", job.layers[layer],
                            " into ", job.parallel.parts,
                            " parts; lower tensor.parts"));
  }
  return absl::OkStatus();
}

}  // namespace

void ReadParallel(YamlMap& map, JobFile& job) {
  ParallelSettings& settings = job.parallel;
  settings.parts = std::clamp<size_t>(job.workers, 1, kModelPartsMax);
  if (job.strategy == Strategy::kTensor) {
    settings.schedule = MakePipelineSchedule(PipelineOrder::kGpipe,
                                             /*stages=*/1, /*micro_batches=*/1);
    map.Map("tensor", [&](YamlMap& tensor) {
      tensor.Int("parts", settings.parts, {1, kModelPartsMax});
    });
  } else if (map.Find("pipeline") != nullptr) {
    map.Map("pipeline", [&](YamlMap& section) { ReadPipeline(section, job); });
  } else {
    YamlNode empty;
    empty.kind = YamlNode::Kind::kMap;
    YamlMap defaults(empty);
    ReadPipeline(defaults, job);
  }
}

absl::Status CheckParallel(const YamlNode& root, const JobFile& job) {
  PARAMO_RETURN_IF_ERROR(CheckGroupStrategy(root, job));
  if (const YamlNode* averaging = root.Find("averaging")) {
    return averaging->Error(
        "local steps need the whole model in one worker; use strategy ps or "
        "allreduce");
  }
  if (job.workers % job.parallel.parts != 0) {
    return root.Find("workers")->Error(
        absl::StrCat("must be a multiple of the ", job.parallel.parts,
                     " workers that hold one copy of the model"));
  }
  if (job.global_batch % job.replicas() != 0) {
    return root.Find("data")
        ->Find("global_batch")
        ->Error(absl::StrCat("must be a multiple of the ", job.replicas(),
                             " copies of the model"));
  }
  return job.strategy == Strategy::kTensor ? CheckTensorParallel(root, job)
                                           : CheckPipeline(root, job);
}

}  // namespace paramo
