#include "client/model/manifest.h"

#include <algorithm>
#include <array>
#include <optional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/model/json_fields.h"
#include "client/model/names.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo::model {
namespace {

constexpr size_t kLabelBytesMax = 800;  // 200 characters of 4 bytes

absl::Status Malformed(absl::string_view problem) {
  return absl::DataLossError(absl::StrCat("malformed manifest: ", problem));
}

// Each version copies its label into the registry, whose size is limited.
std::string LabelOf(const Json& json) {
  return TextOf(json).size() <= kLabelBytesMax ? TextOf(json) : "";
}

std::optional<uint64_t> StepOf(const Json& json) {
  if (!json.is_number_unsigned()) return std::nullopt;
  return json.get<uint64_t>();
}

std::optional<versions::TrainingLoss> TrainingLossOf(const Json& json) {
  const Json& first = Member(json, "first");
  const Json& last = Member(json, "last");
  const Json& steps = Member(json, "steps");
  if (!first.is_number() || !last.is_number() || !steps.is_number()) {
    return std::nullopt;
  }
  return versions::TrainingLoss{.first = first.get<double>(),
                                .last = last.get<double>(),
                                .steps = steps.get<double>()};
}

absl::StatusOr<ModelEntry> ParseEntry(const std::string& name,
                                      const Json& json) {
  const auto malformed = [&](const char* problem) {
    return Malformed(absl::StrCat("entry `", Printable(name), "` ", problem));
  };
  ModelEntry entry;
  entry.name = name;
  entry.kind = TextOf(Member(json, "kind"));
  entry.dtype = TextOf(Member(json, "dtype"));
  entry.placement = TextOf(Member(json, "placement"));
  entry.table = TextOf(Member(json, "table"));
  entry.unused = Member(json, "unused") == true;
  if (entry.placement.empty()) return malformed("has no placement");
  if (!Member(json, "table").is_null() && !IsTableName(entry.table)) {
    return malformed("has an invalid table name");
  }
  const Json& shape = Member(json, "shape");
  if (shape.is_null()) return entry;
  if (!shape.is_array()) return malformed("has an invalid shape");
  auto& extents = entry.shape.emplace();
  for (const Json& extent : shape) {
    if (extent.is_null()) {
      extents.emplace_back();
    } else if (extent.is_number_unsigned()) {
      extents.emplace_back(extent.get<uint64_t>());
    } else {
      return malformed("has an invalid shape");
    }
  }
  return entry;
}

Json OptionsOf(const TableSpec& spec) {
  constexpr std::array kDurabilities = {"logged", "replicated", "synced"};
  const auto durability = static_cast<size_t>(spec.durability);
  return {{"dim", spec.dim},
          {"seed", spec.seed},
          {"storage", spec.storage},
          {"codec", spec.codec},
          {"durability",
           durability < kDurabilities.size() ? kDurabilities[durability] : ""},
          {"memory_budget", spec.memory_budget},
          {"admit_after", std::max(spec.admit_after, 1U)},
          {"expire_after", spec.expire_after_seconds},
          {"max_rows", spec.max_rows},
          {"clip_value", spec.clipping.value},
          {"clip_norm", spec.clipping.norm}};
}

}  // namespace

absl::StatusOr<Manifest> ParseManifest(std::string text) {
  const Json json = ParseObject(text);
  if (json.is_null()) return Malformed("it is not a JSON object");
  const Json& format = Member(json, "format");
  if (!format.is_number_unsigned() || format.get<uint64_t>() == 0) {
    return Malformed("it has no format");
  }
  if (format.get<uint64_t>() > kManifestFormat) {
    return absl::FailedPreconditionError(absl::StrCat(
        "the manifest has format ", Dump(format), "; upgrade this client"));
  }
  Manifest manifest;
  manifest.text = std::move(text);
  manifest.origin = TextOf(Member(json, "origin"));
  manifest.part_of = TextOf(Member(json, "part_of"));
  manifest.worker_job = TextOf(Member(json, "worker_job"));
  manifest.dense = TextOf(Member(json, "dense"));
  manifest.released = Member(json, "released") == true;
  if (manifest.origin.empty()) return Malformed("it has no origin");
  if (!manifest.part_of.empty()) return manifest;
  const Json& entries = Member(json, "entries");
  if (!entries.is_object()) return Malformed("it has no entries");
  for (const auto& item : entries.items()) {
    PARAMO_ASSIGN_OR_RETURN(manifest.entries.emplace_back(),
                            ParseEntry(item.key(), item.value()));
  }
  return manifest;
}

void ParseRun(const std::string& text, ModelInfo& info) {
  const Json run = ParseObject(text);
  info.phase = TextOf(Member(run, "phase"));
  info.step = StepOf(Member(run, "step"));
  info.run = LabelOf(Member(run, "label"));
}

RunRecord ParseRunRecord(const std::string& text) {
  const Json run = ParseObject(text);
  const auto id_of = [&run](const char* key) -> uint64_t {
    const Json& id = Member(run, key);
    return id.is_number_unsigned() ? id.get<uint64_t>() : 0;
  };
  return {.phase = TextOf(Member(run, "phase")),
          .label = LabelOf(Member(run, "label")),
          .id = id_of("id"),
          .day = id_of("day"),
          .error = TextOf(Member(run, "error")),
          .anew = TextOf(Member(run, "anew")),
          .is_partial = Member(run, "partial") == true,
          .loss = TrainingLossOf(Member(run, "loss"))};
}

std::string WithRunError(const std::string& run, const std::string& error) {
  Json json = ParseObject(run);
  json["error"] = error;
  return Dump(json);
}

std::vector<std::string> EarlierRunRecords() {
  constexpr int kRunBuckets = 32;
  std::vector<std::string> names;
  names.reserve(kRunBuckets);
  for (int i = 0; i < kRunBuckets; ++i) {
    names.push_back(absl::StrCat("runs/", i));
  }
  return names;
}

std::vector<ModelRun> ParseRuns(const std::string& text,
                                const std::vector<std::string>& earlier) {
  constexpr size_t kRunsMax = 1000;
  const Json record = ParseObject(text);
  std::vector<ModelRun> runs;
  const Json& recent = Member(record, "runs");
  if (!recent.is_array() || recent.empty()) return runs;
  const uint64_t first = StepOf(Member(recent[0], "number")).value_or(0);
  std::vector<Json> buckets;
  buckets.reserve(earlier.size());
  std::map<uint64_t, const Json*> listed;  // by number
  for (const std::string& bucket : earlier) {
    const Json& all = Member(buckets.emplace_back(ParseObject(bucket)), "runs");
    if (!all.is_array()) continue;
    for (const Json& run : all) {
      const uint64_t number = StepOf(Member(run, "number")).value_or(first);
      if (number < first && first - number + recent.size() <= kRunsMax) {
        listed[number] = &run;
      }
    }
  }
  for (size_t i = 0; i < recent.size(); ++i) listed[first + i] = &recent[i];
  for (const auto& [number, entry] : listed) {
    const Json& run = *entry;
    std::string name = LabelOf(Member(run, "name"));
    const auto first_step = StepOf(Member(run, "first_step"));
    if (name.empty() || !first_step) continue;
    runs.push_back({.name = std::move(name),
                    .first_step = *first_step,
                    .last_step = StepOf(Member(run, "last_step")),
                    .finished = Member(run, "finished") == true});
  }
  return runs;
}

std::string WithoutMoments(const std::string& run) {
  Json json = ParseObject(run);
  json["moments"] = false;
  return Dump(json);
}

std::string ContinuedRun(const std::string& run, const ModelInfo& model,
                         std::optional<uint64_t> step) {
  Json json = ParseObject(run);
  if (json.is_null()) return run;
  // The state of a version that was published during a run is not its result.
  if (Member(json, "phase") == "unfinished") {
    json.erase("id");
    // Only paramo-worker stores no step.
    if (!json.contains("step")) json["partial"] = true;
  }
  for (const char* key : {"job", "job_step", "phase", "error", "anew"}) {
    json.erase(key);
  }
  if (model.dense == "allreduce") json["phase"] = "continued";
  if (step) json["step"] = *step;
  return Dump(json);
}

std::optional<uint64_t> ParseSaveClock(const std::string& run,
                                       const ModelInfo& model) {
  const Json json = ParseObject(run);
  const bool has_group = model.dense == "allreduce";
  const Json& clock = Member(json, has_group ? "clock" : "job_step");
  if (!clock.is_number_unsigned()) return std::nullopt;
  // A copy names the job of its source until it saves.
  const std::string job = TextOf(Member(json, "job"));
  if (!has_group && job != JobName(model.name)) return std::nullopt;
  return clock.get<uint64_t>();
}

std::string WithRenamedTables(const Manifest& manifest,
                              const std::map<std::string, std::string>& names) {
  Json json = ParseObject(manifest.text);
  for (Json& entry : json["entries"]) {
    const auto found = names.find(TextOf(Member(entry, "table")));
    if (found != names.end()) entry["table"] = found->second;
  }
  return Dump(json);
}

CheckpointStores ParseCheckpointStores(const std::string& text,
                                       const std::string& model) {
  const Json record = ParseObject(text);
  const Json& own = Member(record, "snapshots");
  CheckpointStores stores = {TextOf(Member(own, "prefix")), {}};
  if (TextOf(Member(own, "model")) != model) return stores;
  for (const Json& url : Member(own, "stores")) {
    if (url.is_string()) stores.urls.push_back(TextOf(url));
  }
  return stores;
}

std::string WithUndoneCheckpoints(const std::string& present,
                                  const std::string& version, uint64_t step) {
  Json record = ParseObject(present);
  if (!Member(record, "starts").is_object()) return version;
  const Json saved = ParseObject(version);
  const Json& kept = Member(saved, "starts");
  Json starts = Json::object();
  for (const auto& start : record["starts"].items()) {
    if (!kept.contains(start.key())) starts[start.key()] = -1;
  }
  if (kept.is_object() && !kept.empty()) {
    starts.update(kept);
    // Only the last start can have gone on after the version.
    if (starts.back().is_null()) starts.back() = step;
  }
  record["starts"] = std::move(starts);
  return Dump(record);
}

bool MayLackSteps(const std::string& run, bool has_job) {
  const Json json = ParseObject(run);
  if (Member(json, "mixed").is_string()) return true;
  return !has_job && Member(json, "phase") == "unfinished" &&
         Member(json, "left_at") != Member(json, "step");
}

bool HasUnsavedLoad(const std::string& run) {
  const Json json = ParseObject(run);
  return Member(json, "unsaved_load") == true;
}

std::map<std::string, double> ParseRunMetrics(const std::string& run) {
  const Json json = ParseObject(run);
  const Json& stored = Member(json, "metrics");
  std::map<std::string, double> metrics;
  if (Member(json, "phase") == "unfinished" || !stored.is_object())
    return metrics;
  for (const auto& [name, value] : stored.items()) {
    if (value.is_number()) metrics[name] = value.get<double>();
  }
  return metrics;
}

std::string DescribeAsJson(const Manifest& manifest, const ModelInfo& info) {
  Json json = ParseObject(manifest.text);
  json["name"] = info.name;
  json["version"] = info.version;
  json["released"] = info.released;
  json["step"] = info.step ? Json(*info.step) : Json();
  json["phase"] = info.phase.empty() ? Json() : Json(info.phase);
  json["run"] = info.run.empty() ? Json() : Json(info.run);
  json["runs"] = Json::array();
  for (const ModelRun& run : info.runs) {
    json["runs"].push_back(
        {{"name", run.name},
         {"first_step", run.first_step},
         {"last_step", run.last_step ? Json(*run.last_step) : Json()},
         {"finished", run.finished}});
  }
  json["tables"] = info.tables;
  json["missing_tables"] = info.missing_tables;
  for (const ModelEntry& entry : info.entries) {
    if (entry.table.empty()) continue;
    Json& out = json["entries"][entry.name];
    out["table"] = entry.table;
    if (!entry.spec) {
      out["missing"] = true;
      continue;
    }
    out["rule"] = entry.spec->rule.name;
    out["rule_params"] = entry.spec->rule.params;
    out["options"] = OptionsOf(*entry.spec);
  }
  return Dump(json);
}

}  // namespace paramo::model
