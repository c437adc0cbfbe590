// Turns the text of NAME.layout into a manifest; see old_model.h.
#include <algorithm>

#include "absl/strings/ascii.h"
#include "client/model/json_fields.h"
#include "client/model/names.h"
#include "client/model/old_model.h"

namespace paramo::model {
namespace {

// ORIGIN for a tensor named ORIGIN.<group>.<index>, or else "".
std::string OriginOfTensor(absl::string_view table) {
  for (int number = 0; number < 2; ++number) {
    const size_t dot = table.rfind('.');
    if (dot == absl::string_view::npos || dot + 1 == table.size() ||
        !std::ranges::all_of(table.substr(dot + 1), absl::ascii_isdigit)) {
      return "";
    }
    table = table.substr(0, dot);
  }
  return std::string(table);
}

std::string InferOrigin(const Json& layout, const std::string& name,
                        const TableSpecs& tables) {
  for (const Json& tensor : Member(layout, "tensors")) {
    std::string origin = OriginOfTensor(TextOf(tensor));
    if (!origin.empty()) return origin;
  }
  const Json& stored = Member(layout, "tables");
  for (const Json& table : stored) {
    const std::string text = TextOf(table);
    const size_t rows = text.find(".rows.");
    if (rows != std::string::npos && rows > 0) return text.substr(0, rows);
  }
  // All tables have names of their own. A restore may have prefixed them.
  for (size_t size = 1; size < name.size() && !stored.empty(); ++size) {
    const auto exists = [&](const Json& table) {
      return tables.contains(name.substr(0, size) + TextOf(table));
    };
    if (std::all_of(stored.begin(), stored.end(), exists)) {
      return name.substr(size);
    }
  }
  return name;
}

Json LayoutEntry(const char* placement) {
  return {{"kind", "parameter"},
          {"shape", nullptr},
          {"dtype", "float32"},
          {"placement", placement}};
}

}  // namespace

absl::StatusOr<Manifest> ParseLayout(const std::string& text,
                                     const std::string& name,
                                     const TableSpecs& tables) {
  const Json layout = ParseObject(
      text.empty() ? R"({"tensors": {}, "tables": {}, "replicated": true})"
                   : text);
  if (!Member(layout, "tensors").is_object() ||
      !Member(layout, "tables").is_object()) {
    return absl::DataLossError("the layout lacks its tensors or tables");
  }
  const Relocation relocation = {InferOrigin(layout, name, tables), name};
  const auto find = [&](const Json& table) -> const TableSpec* {
    const auto found =
        tables.find(TableName(relocation.Resolve(TextOf(table))));
    return found == tables.end() ? nullptr : &found->second.spec;
  };
  const bool replicated = Member(layout, "replicated") == true;
  Json entries = Json::object();
  for (const auto& item : Member(layout, "tables").items()) {
    const std::string& path = item.key();
    Json& entry = entries[path.empty() ? "weight" : path + ".weight"];
    entry = LayoutEntry("table");
    entry["table"] = item.value();
    const TableSpec* spec = find(item.value());
    entry["shape"] = Json::array({Member(Member(layout, "sizes"), path),
                                  spec != nullptr ? Json(spec->dim) : Json()});
  }
  for (const auto& item : Member(layout, "tensors").items()) {
    Json& entry = entries[item.key()];
    if (item.value().is_null()) {
      entry = LayoutEntry(replicated ? "workers" : "stored");
      continue;
    }
    entry = LayoutEntry("servers");
    entry["table"] = item.value();
    if (const TableSpec* spec = find(item.value())) {
      entry["shape"] = spec->shape;
    }
  }
  return ParseManifest(Dump({{"format", kManifestFormat},
                             {"origin", relocation.origin},
                             {"dense", replicated ? "allreduce" : "servers"},
                             {"released", true},
                             {"entries", entries}}));
}

}  // namespace paramo::model
