#include "client/model/manifest_writer.h"

#include <cmath>

#include "client/model/json_fields.h"

namespace paramo::model {
namespace {

Json ShapeAsJson(const ModelEntry& entry) {
  if (!entry.shape.has_value()) return nullptr;
  Json shape = Json::array();
  for (const auto& extent : *entry.shape) {
    shape.push_back(extent ? Json(*extent) : Json());
  }
  return shape;
}

}  // namespace

std::string FormatManifest(const Manifest& manifest) {
  Json entries = Json::object();
  for (const ModelEntry& entry : manifest.entries) {
    Json& json = entries[entry.name];
    json["kind"] = entry.kind;
    json["shape"] = ShapeAsJson(entry);
    json["dtype"] = entry.dtype;
    json["placement"] = entry.placement;
    if (!entry.table.empty()) json["table"] = entry.table;
  }
  return Dump({{"format", kManifestFormat},
               {"origin", manifest.origin},
               {"dense", manifest.dense},
               {"worker_job", manifest.worker_job},
               {"entries", entries}});
}

std::string FormatRun(RunPhase phase, const std::string& label,
                      const std::map<std::string, double>& metrics,
                      RunIds ids) {
  Json run;
  run["phase"] = phase == RunPhase::kFinished ? "finished" : "unfinished";
  if (!label.empty()) run["label"] = label;
  if (ids.id != 0) run["id"] = ids.id;
  if (ids.day != 0) run["day"] = ids.day;
  for (const auto& [name, value] : metrics) {
    if (std::isfinite(value)) run["metrics"][name] = value;
  }
  return Dump(run);
}

}  // namespace paramo::model
