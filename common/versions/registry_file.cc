#include "common/versions/registry_file.h"

#include <algorithm>
#include <array>
#include <nlohmann/json.hpp>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/hash/crc32c.h"
#include "common/snapshot/manifest.h"

namespace paramo::versions {
namespace {

using Json = nlohmann::json;

constexpr uint64_t kRegistryFormat = 1;

// Each of these calls visit(key, field) for the fields that are always present.
void VisitVersion(auto& version, auto visit) {
  visit("number", version.number);
  visit("snapshot", version.snapshot);
  visit("snapshot_id", version.snapshot_id);
  visit("created_unix_ms", version.created_unix_ms);
  visit("rows", version.rows);
  visit("bytes", version.bytes);
  visit("new_bytes", version.new_bytes);
  visit("metrics", version.metrics);
  visit("notes", version.notes);
}

void VisitMove(auto& move, auto visit) {
  visit("alias", move.alias);
  visit("action", move.action);
  visit("from", move.from);
  visit("to", move.to);
  visit("unix_ms", move.unix_ms);
  visit("notes", move.notes);
}

void VisitFile(auto& file, auto visit) {
  visit("commits", file.commits);
  visit("last_number", file.list.last_number);
  visit("keep", file.list.keep);
  visit("aliases", file.list.aliases);
}

void VisitPage(auto& page, auto visit) {
  visit("name", page.name);
  visit("versions", page.versions);
  visit("rollbacks", page.rollbacks);
  visit("moves", page.moves);
}

void VisitArchive(auto& file, auto& index, auto visit) {
  visit("index", index);
  visit("versions", file.list.archived_versions);
  visit("rollbacks", file.list.archived_rollbacks);
}

auto WriterOf(Json& json) {
  return [&json](const char* key, const auto& field) { json[key] = field; };
}

auto ReaderOf(const Json& json) {
  return [&json](const char* key, auto& field) { json.at(key).get_to(field); };
}

Json JsonOfDays(const Days& days) {
  Json json = Json::array();
  for (const Day& day : days) json.push_back(Json::array({day.name, day.rows}));
  return json;
}

Json JsonOfGate(const GateFacts& facts) {
  Json json = Json::object();
  if (facts.is_unfinished) json["unfinished"] = true;
  if (facts.held_out_examples > 0) {
    json["held_out_examples"] = facts.held_out_examples;
  }
  for (const auto& [name, x] : facts.columns) {
    json["columns"][name] = {x.filled, x.numbers, x.mean, x.deviation};
  }
  if (!facts.bounds.empty()) json["bounds"] = facts.bounds;
  if (const auto& loss = facts.training_loss) {
    json["training_loss"] = {loss->first, loss->last, loss->steps};
  }
  return json;
}

void AddDaysAndGate(const Version& version, Json& item) {
  if (version.day_count > 0) {
    item["last_days"] = JsonOfDays(version.last_days);
    item["day_count"] = version.day_count;
    item["generation"] = version.generation;
  }
  if (Json gate = JsonOfGate(version.gate); !gate.empty()) {
    item["gate"] = std::move(gate);
  }
}

// This and the next functions throw Json::exception.
Days DaysOfJson(const Json& json) {
  Days days;
  for (const Json& day : json) {
    days.push_back({day.at(0).get<std::string>(), day.at(1).get<uint64_t>()});
  }
  return days;
}

GateFacts GateOfJson(const Json& json) {
  using Figures = std::array<double, 4>;
  GateFacts facts;
  facts.is_unfinished = json.value("unfinished", false);
  facts.held_out_examples = json.value("held_out_examples", 0.0);
  for (const auto& [name, x] :
       json.value("columns", std::map<std::string, Figures>())) {
    facts.columns[name] = {x[0], x[1], x[2], x[3]};
  }
  facts.bounds = json.value("bounds", facts.bounds);
  if (json.contains("training_loss")) {
    const auto loss = json.at("training_loss").get<std::array<double, 3>>();
    facts.training_loss = {loss[0], loss[1], loss[2]};
  }
  return facts;
}

void ReadDaysAndGate(const Json& item, Version& version) {
  version.last_days = DaysOfJson(item.value("last_days", Json::array()));
  version.day_count = item.value("day_count", version.day_count);
  version.generation = item.value("generation", version.generation);
  version.gate = GateOfJson(item.value("gate", Json::object()));
}

RegistryFile FromJson(const Json& json) {
  RegistryFile file;
  VisitFile(file, ReaderOf(json));
  for (const Json& item : json.at("versions")) {
    Version version;
    VisitVersion(version, ReaderOf(item));
    if (item.contains("step")) version.step = item.at("step").get<uint64_t>();
    if (item.contains("run")) item.at("run").get_to(version.run);
    if (item.contains("shapes_hash")) {
      version.shapes_hash = item.at("shapes_hash").get<uint64_t>();
    }
    if (item.contains("run_id")) item.at("run_id").get_to(version.run_id);
    if (item.contains("day")) item.at("day").get_to(version.day);
    ReadDaysAndGate(item, version);
    file.list.versions[version.number] = version;
  }
  for (const auto& [alias, groups] :
       json.value("rolled_back", std::map<std::string, Json>())) {
    for (const Json& group : groups) {
      Days days = DaysOfJson(group);
      if (days.empty()) continue;
      file.list.rolled_back[alias].push_back(std::move(days));
    }
  }
  for (const Json& item : json.at("history")) {
    VisitMove(file.list.history.emplace_back(), ReaderOf(item));
  }
  file.index.reset();
  if (json.contains("archive")) {
    VisitArchive(file, file.index.emplace(), ReaderOf(json.at("archive")));
  }
  if (json.contains("is_page")) json.at("is_page").get_to(file.is_page);
  if (!json.contains("pages")) return file;
  for (const Json& item : json.at("pages")) {
    VisitPage(file.pages.emplace_back(), ReaderOf(item));
  }
  return file;
}

bool HoldsInvariants(const RegistryFile& file) {
  const VersionList& list = file.list;
  for (const auto& [number, version] : list.versions) {
    if (number == 0 || number > list.last_number ||
        !CheckSnapshotName(version.snapshot).ok()) {
      return false;
    }
  }
  const auto exists = [&](uint64_t n) {
    return file.is_page || list.versions.contains(n);
  };
  for (const auto& [alias, stack] : list.aliases) {
    if (!CheckAlias(alias).ok() || stack.empty() ||
        !std::ranges::all_of(stack, exists)) {
      return false;
    }
  }
  return list.last_number <= INT64_MAX;
}

}  // namespace

std::string EncodeRegistryFile(const RegistryFile& file) {
  Json json;
  json["format"] = kRegistryFormat;
  json["versions"] = json["history"] = Json::array();
  VisitFile(file, WriterOf(json));
  for (const auto& [number, version] : file.list.versions) {
    Json& item = json["versions"].emplace_back();
    VisitVersion(version, WriterOf(item));
    if (version.step) item["step"] = *version.step;
    if (!version.run.empty()) item["run"] = version.run;
    if (version.shapes_hash) item["shapes_hash"] = *version.shapes_hash;
    if (version.run_id != 0) item["run_id"] = version.run_id;
    if (version.day != 0) item["day"] = version.day;
    AddDaysAndGate(version, item);
  }
  for (const auto& [alias, groups] : file.list.rolled_back) {
    for (const Days& group : groups) {
      json["rolled_back"][alias].push_back(JsonOfDays(group));
    }
  }
  for (const AliasMove& move : file.list.history) {
    VisitMove(move, WriterOf(json["history"].emplace_back()));
  }
  if (file.index) VisitArchive(file, *file.index, WriterOf(json["archive"]));
  if (file.is_page) json["is_page"] = true;
  for (const ArchivePage& page : file.pages) {
    VisitPage(page, WriterOf(json["pages"].emplace_back()));
  }
  return SealRegistryJson(
      json.dump(-1, ' ', false, Json::error_handler_t::replace) + "\n");
}

absl::StatusOr<RegistryFile> DecodeRegistryFile(absl::string_view bytes) {
  const absl::string_view text = bytes.substr(bytes.find('\n') + 1);
  if (SealRegistryJson(text) != bytes) {
    return absl::DataLossError("the registry's checksum does not match");
  }
  try {
    const Json json = Json::parse(text.begin(), text.end());
    if (json.at("format").get<uint64_t>() > kRegistryFormat) {
      return absl::FailedPreconditionError(
          "the registry has a newer format; upgrade Paramo");
    }
    RegistryFile file = FromJson(json);
    if (HoldsInvariants(file)) return file;
    return absl::DataLossError("the registry is inconsistent");
  } catch (const Json::exception&) {
    return absl::DataLossError("the registry is malformed");
  }
}

std::string EncodeGateFacts(const GateFacts& facts) {
  return JsonOfGate(facts).dump(-1, ' ', false, Json::error_handler_t::replace);
}

GateFacts DecodeGateFacts(absl::string_view json) {
  try {
    return GateOfJson(Json::parse(json.begin(), json.end()));
  } catch (const Json::exception&) {
    return {};
  }
}

std::string SealRegistryJson(absl::string_view json) {
  return absl::StrCat(
      "paramo-versions ",
      absl::Hex(Crc32c(json.data(), json.size()), absl::kZeroPad8), "\n", json);
}

}  // namespace paramo::versions
