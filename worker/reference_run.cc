// paramo-worker --reference: the command around worker/reference/reference.h.
#include <cstdio>

#include "absl/cleanup/cleanup.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/config/json.h"
#include "worker/model/unseen_values.h"
#include "worker/reference/reference.h"
#include "worker/step/schema_table.h"
#include "worker/step/weights_file.h"
#include "worker/step/workload.h"
#include "worker/worker.h"

namespace paramo {
namespace {

// The members that logistic and deepfm add, each preceded by a comma.
std::string FiguresJson(const Evaluation& held_out) {
  std::string json;
  for (const auto& [name, value] : held_out.figures) {
    absl::StrAppend(&json, ", \"", name, "\": ", JsonNumber(value));
  }
  return json;
}

std::string DetailsJson(const JobFile& job, const ReferenceResult& result) {
  if (!job.classifier()) return "";
  const std::vector<std::string> names = FieldNames(job.example_format);
  std::string unseen;
  for (size_t f = 0; const float share : result.held_out.unseen) {
    absl::StrAppend(&unseen, f == 0 ? "" : ", ",
                    JsonString(names.empty() ? "index" : names[f]), ": ",
                    JsonNumber(share));
    ++f;
  }
  return absl::StrCat(FiguresJson(result.held_out),
                      ", \"best_epoch\": ", result.best_epoch,
                      ", \"unseen\": {", unseen, "}");
}

// Figures go to `file` as JSON Lines; the last line is the result.
std::string EpochJson(const char* metric_name, const ReferenceEpoch& epoch,
                      double seconds) {
  return absl::StrCat("{\"event\": \"epoch\", \"epoch\": ", epoch.epoch,
                      ", \"loss\": ", JsonNumber(epoch.loss), ", \"",
                      metric_name, "\": ", JsonNumber(epoch.held_out.metric),
                      FiguresJson(epoch.held_out),
                      ", \"seconds\": ", JsonNumber(seconds), "}\n");
}

std::string ResultJson(const Workload& work, const ReferenceResult& result,
                       double seconds) {
  const JobFile& job = work.job;
  const size_t examples = work.train->examples();
  return absl::StrCat(
      "{\"event\": \"result\", \"job\": ", JsonString(job.job),
      ", \"reference\": true, \"workers\": ", job.workers,
      ", \"epochs\": ", result.epochs, ", \"rounds\": ", result.rounds,
      ", \"seconds\": ", JsonNumber(seconds), ", \"examples_per_second\": ",
      JsonNumber(static_cast<double>(examples * result.epochs) / seconds),
      ", \"loss\": ", JsonNumber(result.loss), ", \"metric_name\": \"",
      work.metric_name, "\", \"metric\": ", JsonNumber(result.held_out.metric),
      DetailsJson(job, result), "}\n");
}

absl::StatusOr<ReferenceResult> Train(
    const Workload& work,
    const std::function<void(const ReferenceEpoch&)>& on_epoch) {
  auto result =
      work.sparse != nullptr
          ? TrainSparseReference(work.job, *work.sparse, *work.train, on_epoch)
          : TrainReference(work.job, *work.model, *work.train, *work.test,
                           on_epoch);
  PARAMO_RETURN_IF_ERROR(work.device_status());
  return result;
}

absl::Status Save(const std::string& file, const Workload& work,
                  const ReferenceResult& result) {
  const std::vector<absl::Span<const float>> weights(result.weights.begin(),
                                                     result.weights.end());
  if (work.sparse == nullptr) return SaveWeights(file, *work.model, weights);
  const std::vector<SparseTable>& tables = work.sparse->tables();
  if (!work.job.classifier()) return SaveRows(file, tables, weights);
  const ModelSchema schema = SchemaOf(work, result.held_out.unseen);
  return SaveRows(file, tables, weights, &schema);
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

  PARAMO_ASSIGN_OR_RETURN(Workload work,
                          OpenWorkload(options.job, options.device));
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
  PARAMO_ASSIGN_OR_RETURN(const ReferenceResult result, Train(work, on_epoch));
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
