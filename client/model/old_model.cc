#include "client/model/old_model.h"

#include <zlib.h>

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstring>
#include <functional>
#include <numeric>
#include <optional>
#include <span>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "client/model/catalog.h"
#include "client/model/json_fields.h"
#include "client/model/names.h"
#include "client/model/table_batch.h"
#include "client/records/metadata.h"
#include "client/snapshot/results.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/codec/byte_floats.h"

namespace paramo::model {
namespace {

constexpr std::array kOldSuffixes = {kLayoutSuffix, kRunSuffix, kReplicaSuffix};
constexpr std::array kReplicaRecords = {"replica/model", "replica/training"};
constexpr uint32_t kOldDim = 1024;
constexpr size_t kOldRowBytes = kOldDim * kBytesPerFloat;
constexpr uint64_t kLayoutRowsPerPull = 64;
constexpr size_t kLayoutBytesMax = size_t{64} << 20;
constexpr size_t kSaveBytesPerPull = 2048 * kOldRowBytes;  // 8 MiB of floats
// Each further attempt needs a commit, a drop or a restore by another process.
constexpr int kConversionAttemptsMax = 100;

// Row 0 or 1 of NAME.replica starts with this header and its CRC-32.
struct OldSaveHeader {
  uint64_t serial;
  uint64_t clock;
  struct {
    uint64_t size;
    uint64_t checksum;
  } parts[kReplicaRecords.size()];
};

struct OldSave {
  uint64_t clock = 0;
  std::array<std::string, kReplicaRecords.size()> parts;
};

absl::Status NoOldModel() { return absl::NotFoundError(""); }

// The old releases created their tables with exactly these settings.
bool IsOldTable(const TableSpecs& tables, const std::string& name) {
  const auto found = tables.find(name);
  if (found == tables.end()) return false;
  const TableSpec& spec = found->second.spec;
  return spec.dim == kOldDim && spec.seed == 1 && spec.shape.empty();
}

// A restore gives a table another id.
std::vector<uint32_t> OldTableIds(const TableSpecs& tables,
                                  const std::string& name) {
  std::vector<uint32_t> ids;
  for (const std::string& table : FindOldTables(tables, name)) {
    ids.push_back(tables.at(table).id);
  }
  return ids;
}

absl::StatusOr<Table> OpenOldTable(Cluster& cluster, const std::string& name) {
  const Result<Table> table = cluster.OpenTable(name);
  PARAMO_RETURN_IF_ERROR(client::ToAbsl(table.status()));
  return *table;
}

absl::StatusOr<std::vector<float>> PullOldRows(const Table& table,
                                               uint64_t first, uint64_t count) {
  std::vector<uint64_t> keys(count);
  std::iota(keys.begin(), keys.end(), first);
  std::vector<float> values(count * kOldDim);
  PARAMO_RETURN_IF_ERROR(client::ToAbsl(table.Pull(keys, values)));
  return values;
}

// Each float holds one byte, and a zero ends the text.
absl::StatusOr<std::string> PullLayout(const Table& table) {
  std::string text;
  while (text.size() < kLayoutBytesMax) {
    PARAMO_ASSIGN_OR_RETURN(
        const auto values,
        PullOldRows(table, text.size() / kOldDim, kLayoutRowsPerPull));
    for (const float value : values) {
      const bool is_byte = value >= 1 && value <= 255;
      if (!is_byte) return text;
      text += static_cast<char>(static_cast<int>(value));
    }
  }
  return text;
}

absl::StatusOr<std::string> PullPhase(const Table& table) {
  constexpr std::array kPhases = {"unfinished", "finished", "continued",
                                  "reset"};
  PARAMO_ASSIGN_OR_RETURN(const auto row, PullOldRows(table, 0, 1));
  for (size_t phase = 0; phase < kPhases.size(); ++phase) {
    if (row[0] == static_cast<float>(phase)) return kPhases[phase];
  }
  return absl::DataLossError("the table of its run has no valid phase");
}

// Each float holds three bytes.
absl::StatusOr<std::string> PullSaveBytes(const Table& table, uint64_t first,
                                          size_t size) {
  std::string bytes(size, '\0');
  for (size_t at = 0; at < size; at += kSaveBytesPerPull) {
    const auto part =
        std::span(bytes).subspan(at, std::min(kSaveBytesPerPull, size - at));
    const size_t rows = (part.size() + kOldRowBytes - 1) / kOldRowBytes;
    PARAMO_ASSIGN_OR_RETURN(
        const auto values, PullOldRows(table, first + at / kOldRowBytes, rows));
    UnpackBytes(values, part);
  }
  return bytes;
}

uint64_t ComputeZlibCrc(absl::string_view bytes) {
  return crc32_z(0, reinterpret_cast<const Bytef*>(bytes.data()), bytes.size());
}

// Returns the valid headers, the newest first.
absl::StatusOr<std::vector<OldSaveHeader>> PullSaveHeaders(const Table& table) {
  std::vector<OldSaveHeader> headers;
  for (const uint64_t slot : {0, 1}) {
    OldSaveHeader header;
    uint32_t checksum = 0;
    PARAMO_ASSIGN_OR_RETURN(
        const std::string row,
        PullSaveBytes(table, slot, sizeof header + sizeof checksum));
    std::memcpy(&header, row.data(), sizeof header);
    std::memcpy(&checksum, row.data() + sizeof header, sizeof checksum);
    if (checksum == ComputeZlibCrc({row.data(), sizeof header})) {
      headers.push_back(header);
    }
  }
  std::ranges::sort(headers, std::greater<>(), &OldSaveHeader::serial);
  return headers;
}

// Returns nothing if a part is damaged.
absl::StatusOr<std::optional<OldSave>> PullSave(const Table& table,
                                                const OldSaveHeader& header) {
  OldSave save;
  save.clock = header.clock;
  for (size_t i = 0; i < save.parts.size(); ++i) {
    const auto [size, checksum] = header.parts[i];
    if (size > kRecordBytesMax) return std::nullopt;
    const uint64_t first = (1 + 2 * (header.serial % 2) + i) << 32U;
    PARAMO_ASSIGN_OR_RETURN(save.parts[i], PullSaveBytes(table, first, size));
    if (ComputeZlibCrc(save.parts[i]) != checksum) return std::nullopt;
  }
  return save;
}

// Returns nothing if the workers have never saved.
absl::StatusOr<std::optional<OldSave>> PullLastSave(Cluster& cluster,
                                                    const TableSpecs& tables,
                                                    const std::string& model) {
  const std::string name = TableName(model, kReplicaSuffix);
  if (!IsOldTable(tables, name)) return std::nullopt;
  PARAMO_ASSIGN_OR_RETURN(const Table table, OpenOldTable(cluster, name));
  PARAMO_ASSIGN_OR_RETURN(const auto headers, PullSaveHeaders(table));
  if (headers.empty()) return std::nullopt;
  for (const OldSaveHeader& header : headers) {
    PARAMO_ASSIGN_OR_RETURN(auto save, PullSave(table, header));
    if (save) return save;
  }
  return absl::DataLossError(absl::StrCat(
      "table ", name,
      " has no intact copy of the dense layers; restore a snapshot, or drop "
      "that table"));
}

// A process writes to the store only after the old tables are gone. They still
// exist after the store has been listed here, so the expected versions keep a
// slow converter from undoing such a write.
// Errors: ABORTED if another process has changed the store or the tables
absl::Status TryConversion(Cluster& cluster, const std::string& name,
                           const TableSpecs& tables) {
  const Records store(cluster, TableName(name, kStoreSuffix));
  auto stored = store.List();
  PARAMO_RETURN_IF_ERROR(client::ToAbsl(stored.status()));
  PARAMO_ASSIGN_OR_RETURN(auto records, PreviewOldModel(cluster, name, tables));
  PARAMO_ASSIGN_OR_RETURN(const auto save, PullLastSave(cluster, tables, name));

  RecordChanges changes;
  for (const auto& [record, info] : *stored) {
    if (record.starts_with("value/")) changes[record] = std::nullopt;
  }
  for (size_t i = 0; i < kReplicaRecords.size(); ++i) {
    changes[kReplicaRecords[i]] = std::nullopt;
    if (save) changes[kReplicaRecords[i]] = save->parts[i];
  }
  if (save) {
    Json run = ParseObject(records["run"].value);
    run["clock"] = save->clock;
    records["run"].value = Dump(run);
  }
  for (const auto& [record, found] : records) changes[record] = found.value;
  RecordVersions expect;
  for (const auto& [record, value] : changes) {
    expect[record] = (*stored)[record].version;
  }

  PARAMO_ASSIGN_OR_RETURN(const Catalog now, Catalog::Fetch(cluster));
  if (OldTableIds(now.tables(), name) != OldTableIds(tables, name)) {
    return absl::AbortedError("its tables keep changing");
  }
  FaultPoint("client.convert.read");
  const auto version = store.Commit(changes, expect);
  PARAMO_RETURN_IF_ERROR(client::ToAbsl(version.status()));
  if (!version->has_value()) {
    return absl::AbortedError("its records keep changing");
  }
  FaultPoint("client.convert.committed");
  return DropTables(cluster, FindOldTables(tables, name));
}

absl::Status ExplainConversion(const std::string& name,
                               const absl::Status& status) {
  const std::string model = Printable(name);
  if (!absl::IsPermissionDenied(status)) {
    return Annotate(status, absl::StrCat("converting model ", model,
                                         " from release 0.3.0 or earlier"));
  }
  return absl::PermissionDeniedError(absl::StrCat(
      "model ", model,
      " was stored by release 0.3.0 or earlier, and this certificate may not "
      "convert it; run `paramo model show ",
      model, "` once with the certificate of a trainer or an admin"));
}

}  // namespace

std::vector<std::string> FindOldTables(const TableSpecs& tables,
                                       const std::string& name) {
  std::vector<std::string> found;
  for (const char* suffix : kOldSuffixes) {
    std::string table = TableName(name, suffix);
    if (IsOldTable(tables, table)) found.push_back(std::move(table));
  }
  return found;
}

std::vector<std::string> FindOldModels(const TableSpecs& tables) {
  std::vector<std::string> names;
  for (const auto& [table, info] : tables) {
    for (const char* suffix : kOldSuffixes) {
      if (absl::EndsWith(table, suffix) && IsOldTable(tables, table)) {
        names.emplace_back(absl::StripSuffix(table, suffix));
      }
    }
  }
  return names;
}

absl::Status ConvertOldModel(Cluster& cluster, const std::string& name) {
  absl::Status status;
  std::vector<uint32_t> tried;
  for (int attempt = 0; attempt < kConversionAttemptsMax; ++attempt) {
    PARAMO_ASSIGN_OR_RETURN(const Catalog catalog, Catalog::Fetch(cluster));
    std::vector<uint32_t> ids = OldTableIds(catalog.tables(), name);
    if (ids.empty()) return absl::OkStatus();
    // Any error may come from a table that a faster converter has dropped.
    if (ids == tried && !absl::IsAborted(status)) break;
    tried = std::move(ids);
    status = TryConversion(cluster, name, catalog.tables());
    if (status.ok()) return status;
  }
  if (status == NoOldModel()) return absl::OkStatus();  // an empty layout
  return ExplainConversion(name, status);
}

absl::StatusOr<std::map<std::string, Record>> PreviewOldModel(
    Cluster& cluster, const std::string& name, const TableSpecs& tables,
    const std::map<std::string, std::string>& stand_ins) {
  const auto has = [&](const char* suffix) {
    return IsOldTable(tables, TableName(name, suffix));
  };
  const auto open = [&](const char* suffix) {
    const std::string table = TableName(name, suffix);
    return OpenOldTable(
        cluster, stand_ins.contains(table) ? stand_ins.at(table) : table);
  };
  std::string layout;
  if (has(kLayoutSuffix)) {
    PARAMO_ASSIGN_OR_RETURN(const Table table, open(kLayoutSuffix));
    PARAMO_ASSIGN_OR_RETURN(layout, PullLayout(records::Metadata::Of(table)));
  }
  Json run = Json::object();
  if (has(kRunSuffix)) {
    PARAMO_ASSIGN_OR_RETURN(const Table table, open(kRunSuffix));
    PARAMO_ASSIGN_OR_RETURN(run["phase"],
                            PullPhase(records::Metadata::Of(table)));
  } else if (layout.empty() && !has(kReplicaSuffix)) {
    return NoOldModel();
  }
  PARAMO_ASSIGN_OR_RETURN(Manifest manifest, ParseLayout(layout, name, tables));
  return std::map<std::string, Record>{{"manifest", {std::move(manifest.text)}},
                                       {"run", {Dump(run)}}};
}

}  // namespace paramo::model
