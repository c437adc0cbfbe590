#include "client/model/manifest_writer.h"

#include <cmath>
#include <nlohmann/json.hpp>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"

namespace paramo::model {
namespace {

using nlohmann::ordered_json;

// Puts a space after each comma and colon, as Python's json.dumps does.
std::string DumpWithSpaces(const ordered_json& json) {
  if (!json.is_structured()) {
    return json.dump(-1, ' ', false, ordered_json::error_handler_t::replace);
  }
  std::vector<std::string> parts;
  for (const auto& item : json.items()) {
    const std::string key =
        json.is_object() ? DumpWithSpaces(item.key()) + ": " : "";
    parts.push_back(key + DumpWithSpaces(item.value()));
  }
  const std::string list = absl::StrJoin(parts, ", ");
  return json.is_object() ? absl::StrCat("{", list, "}")
                          : absl::StrCat("[", list, "]");
}

ordered_json ShapeAsJson(const ModelEntry& entry) {
  if (!entry.shape.has_value()) return nullptr;
  ordered_json shape = ordered_json::array();
  for (const auto& extent : *entry.shape) {
    shape.push_back(extent ? ordered_json(*extent) : ordered_json());
  }
  return shape;
}

}  // namespace

std::string FormatManifest(const Manifest& manifest) {
  ordered_json entries = ordered_json::object();
  for (const ModelEntry& entry : manifest.entries) {
    ordered_json& json = entries[entry.name];
    json["kind"] = entry.kind;
    json["shape"] = ShapeAsJson(entry);
    json["dtype"] = entry.dtype;
    json["placement"] = entry.placement;
    if (!entry.table.empty()) json["table"] = entry.table;
  }
  return DumpWithSpaces({{"format", kManifestFormat},
                         {"origin", manifest.origin},
                         {"dense", manifest.dense},
                         {"worker_job", manifest.worker_job},
                         {"entries", entries}});
}

std::string FormatRun(RunPhase phase, const std::string& label,
                      const std::map<std::string, double>& metrics) {
  ordered_json run;
  run["phase"] = phase == RunPhase::kFinished ? "finished" : "unfinished";
  if (!label.empty()) run["label"] = label;
  for (const auto& [name, value] : metrics) {
    if (std::isfinite(value)) run["metrics"][name] = value;
  }
  return DumpWithSpaces(run);
}

}  // namespace paramo::model
