// paramo-worker --reference: the command around worker/reference/reference.h.
#include <algorithm>
#include <cstdio>
#include <span>

#include "absl/cleanup/cleanup.h"
#include "absl/time/clock.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/config/json.h"
#include "common/model/unseen_values.h"
#include "worker/reference/reference.h"
#include "worker/step/stored/continuation.h"
#include "worker/step/stored/row_layout.h"
#include "worker/step/stored/schema_table.h"
#include "worker/step/stored/start_bias.h"
#include "worker/step/stored/weights_file.h"
#include "worker/step/workload.h"
#include "worker/worker.h"

namespace paramo {
namespace {

// Adds the members that only logistic and deepfm have.
void AddDetails(const Workload& work, const ReferenceResult& result,
                JsonValue& json) {
  json.Set(work.metric_name, result.held_out.metric);
  for (const auto& [name, value] : result.held_out.figures) {
    json.Set(name, value);
  }
  for (const auto& [name, count] : work.bad_rows) json.Set(name, count);
  json.Set("best_epoch", result.best_epoch);
  const std::vector<std::string> names = FieldNames(work.job.example_format);
  JsonValue unseen = JsonValue::Object();
  for (size_t f = 0; const float share : result.held_out.unseen) {
    unseen.Set(names.empty() ? "index" : names[f], share);
    ++f;
  }
  json.Set("unseen", unseen);
}

// Figures go to `file` as JSON Lines; the last line is the result.
std::string EpochJson(const char* metric_name, const ReferenceEpoch& epoch,
                      double seconds) {
  JsonValue json = JsonValue::Object({{"event", "epoch"},
                                      {"epoch", epoch.epoch},
                                      {"loss", epoch.loss},
                                      {metric_name, epoch.held_out.metric}});
  for (const auto& [name, value] : epoch.held_out.figures) {
    json.Set(name, value);
  }
  json.Set("seconds", seconds);
  return json.Dump() + "\n";
}

std::string ResultJson(const Workload& work, const ReferenceResult& result,
                       double seconds) {
  const JobFile& job = work.job;
  const size_t examples = work.train->examples() * result.epochs;
  JsonValue json = JsonValue::Object(
      {{"event", "result"},
       {"job", job.job},
       {"reference", true},
       {"workers", job.workers},
       {"epochs", result.epochs},
       {"rounds", result.rounds},
       {"seconds", seconds},
       {"examples_per_second", static_cast<double>(examples) / seconds},
       {"loss", result.loss},
       {"metric_name", work.metric_name},
       {"metric", result.held_out.metric}});
  if (job.classifier()) AddDetails(work, result, json);
  return json.Dump() + "\n";
}

// Sets `start` to the model of --load-weights.
absl::StatusOr<Workload> OpenFromStart(const WorkerOptions& options,
                                       ModelState& start) {
  JobFile job = options.job;
  if (!options.load_file.empty()) {
    PARAMO_ASSIGN_OR_RETURN(start, AdoptSavedModel(options.load_file, job));
  } else if (job.continues()) {
    PARAMO_RETURN_IF_ERROR(AdoptModel(nullptr, job));
  }
  ModelState* saved = options.load_file.empty() ? nullptr : &start;
  PARAMO_RETURN_IF_ERROR(ChooseLayout(std::nullopt, saved, job));
  const auto adopt = [&](const Workload& work) {
    return start.schema ? AdoptStatistics(*start.schema, work)
                        : absl::OkStatus();
  };
  return OpenWorkload(std::move(job), options.device, adopt);
}

absl::StatusOr<ReferenceResult> Train(
    const Workload& work, std::vector<TableState> start,
    const std::function<void(const ReferenceEpoch&)>& on_epoch) {
  if (std::optional<TableState> bias = MakeStartBias(work)) {
    start.resize(kBiasTable + 1);
    start[kBiasTable] = *std::move(bias);
  }
  const Updates updates = work.files.mode == RunFiles::Mode::kRepeat
                              ? Updates::kDiscard
                              : Updates::kApply;
  auto result = work.sparse != nullptr
                    ? TrainSparseReference(work.job, *work.sparse, *work.train,
                                           on_epoch, std::move(start), updates)
                    : TrainReference(work.job, *work.model, *work.train,
                                     *work.test, on_epoch);
  PARAMO_RETURN_IF_ERROR(work.device_status());
  return result;
}

// Takes the weights out of `result`.
absl::Status SaveClassifier(const std::string& file, const Workload& work,
                            ReferenceResult& result) {
  ModelState state;
  const auto now = static_cast<uint64_t>(absl::ToUnixSeconds(absl::Now()));
  state.tables = std::move(result.tables);
  for (size_t t = 0; t < state.tables.size(); ++t) {
    state.tables[t].values = std::move(result.weights[t]);
    std::ranges::replace(state.tables[t].last_uses, uint64_t{0}, now);
  }
  SplitModelState(work.job.feature_model, state);
  // The summary needs only rows of one value, which start at zero.
  const auto fetch = [&](size_t t, const std::vector<uint64_t>& keys) {
    const TableState& rows = state.tables[t];
    std::vector<float> values(keys.size());
    std::ranges::transform(keys, values.begin(), [&](uint64_t key) {
      const auto found = std::ranges::lower_bound(rows.keys, key);
      const bool exists = found != rows.keys.end() && *found == key;
      return exists ? rows.values[found - rows.keys.begin()] : 0.0f;
    });
    return values;
  };
  PARAMO_ASSIGN_OR_RETURN(state.training_summary,
                          ComputeTrainingSummary(work, fetch, result.held_out,
                                                 SummaryKeys::kListed));
  // A trained model without a schema gets none, because it would be a guess.
  if (!work.job.example_format.earlier || work.split != SplitRule::kOrder) {
    state.schema = SchemaOf(work, result.held_out.unseen);
  }
  return SaveModelState(file, work.job.feature_model.Tables(), work.job.rule,
                        std::move(state));
}

absl::Status Save(const std::string& file, const Workload& work,
                  ReferenceResult& result) {
  if (work.job.classifier()) return SaveClassifier(file, work, result);
  const std::vector<std::span<const float>> weights(result.weights.begin(),
                                                    result.weights.end());
  if (work.sparse == nullptr) return SaveWeights(file, *work.model, weights);
  return SaveRows(file, work.sparse->tables(), weights);
}

}  // namespace

absl::Status RunReference(const WorkerOptions& options) {
  std::FILE* json = nullptr;
  const bool json_to_stdout = options.json_file == "-";
  if (json_to_stdout) {
    json = stdout;
  } else if (!options.json_file.empty()) {
    json = std::fopen(options.json_file.c_str(), "w");
    if (json == nullptr) return ErrnoStatus(errno, options.json_file);
  }
  absl::Cleanup close = [&] {
    if (json != nullptr && !json_to_stdout) std::fclose(json);
  };

  ModelState loaded;
  PARAMO_ASSIGN_OR_RETURN(Workload work, OpenFromStart(options, loaded));
  SteadyClock clock;
  const absl::Duration start = clock.Now();
  auto seconds = [&] { return absl::ToDoubleSeconds(clock.Now() - start); };
  auto on_epoch = [&](const ReferenceEpoch& epoch) {
    if (!work.device_status().ok()) return;
    if (!json_to_stdout) {
      std::printf("epoch %zu/%zu  loss %.4f  %s %.4f%s  %.1f s\n", epoch.epoch,
                  work.job.epochs, epoch.loss, work.metric_name,
                  epoch.held_out.metric,
                  epoch.held_out.FormatFigures("  ").c_str(), seconds());
      std::fflush(stdout);
    }
    if (json != nullptr) {
      std::fputs(EpochJson(work.metric_name, epoch, seconds()).c_str(), json);
      std::fflush(json);
    }
  };
  PARAMO_ASSIGN_OR_RETURN(ReferenceResult result,
                          Train(work, std::move(loaded.tables), on_epoch));
  if (!options.weights_file.empty()) {
    PARAMO_RETURN_IF_ERROR(Save(options.weights_file, work, result));
  }
  if (json != nullptr) {
    std::fputs(ResultJson(work, result, seconds()).c_str(), json);
    if (std::fflush(json) != 0) return ErrnoStatus(errno, options.json_file);
  }
  return absl::OkStatus();
}

}  // namespace paramo
