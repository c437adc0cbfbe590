// Exports one table of a snapshot, or its changes since another snapshot. The
// first pass finds the records to export and the second streams their values.
#include <algorithm>
#include <span>

#include "absl/container/flat_hash_map.h"
#include "absl/strings/str_cat.h"
#include "client/core/control/convert.h"
#include "client/snapshot/erased_rows.h"
#include "client/snapshot/results.h"
#include "client/snapshot/snapshot_reader.h"
#include "common/base/resources.h"
#include "common/base/sort_by_key.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "common/routing/storage_formats.h"
#include "common/snapshot/repository.h"
#include "common/tensor_file/tensor_writer.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::client {
namespace {

// The last record of a key.
struct Version {
  uint64_t ordinal = 0;  // among all row records, from 1; 0 means no row
  uint64_t value_hash = 0;
};
using Index = absl::flat_hash_map<uint64_t, Version>;

std::span<const float> ValuesOf(const char* record, size_t dim) {
  return {reinterpret_cast<const float*>(record + sizeof(RecordHeader)), dim};
}

absl::StatusOr<Index> BuildIndex(SnapshotReader& reader,
                                 const v1::ManifestTable& table) {
  Index index;
  uint64_t ordinal = 0;
  const auto erase = [&](const char* record) {
    uint64_t key = 0;
    std::memcpy(&key, record, sizeof key);
    index[key] = {};
    return absl::OkStatus();
  };
  const auto assign = [&](const char* record) {
    const RecordHeader header = RecordHeader::Of(record);
    const Version version = {++ordinal,
                             HashBytes64(record + sizeof header,
                                         table.spec().dim() * sizeof(float))};
    const bool admitted = header.count >= table.spec().admit_after();
    index[header.key] = admitted ? version : Version();
    return absl::OkStatus();
  };
  reader.StartPhase("indexing", AllChunks(table));
  for (const v1::ManifestLayer& layer : table.layers()) {
    PARAMO_RETURN_IF_ERROR(reader.Read(DeletionChunks(layer), erase));
    PARAMO_RETURN_IF_ERROR(reader.Read(RowChunks(table, layer), assign));
  }
  return index;
}

// A record that holds the exported value of its key.
struct ExportedRecord {
  uint64_t ordinal = 0;
  uint64_t key = 0;
};

// Returns the rows of `index` in the order of their ordinals.
std::vector<ExportedRecord> ListRecords(const Index& index) {
  std::vector<ExportedRecord> records;
  records.reserve(index.size());
  for (const auto& [key, version] : index) {
    if (version.ordinal != 0) records.push_back({version.ordinal, key});
  }
  SortByKey(std::span(records),
            [](const ExportedRecord& record) { return record.ordinal; });
  return records;
}

// Calls `visit` for the `records`, which ListRecords has returned.
absl::Status VisitRows(SnapshotReader& reader, const v1::ManifestTable& table,
                       std::span<const ExportedRecord> records,
                       absl::FunctionRef<absl::Status(const char*)> visit) {
  std::vector<Chunk> chunks = AllChunks(table);
  std::erase_if(chunks, [](const Chunk& chunk) {
    return chunk.record_bytes == kDeletionRecordBytes;
  });
  reader.StartPhase("exporting", chunks);
  uint64_t ordinal = 0;
  return reader.Read(chunks, [&](const char* record) {
    ++ordinal;
    if (records.empty() || records.front().ordinal != ordinal) {
      return absl::OkStatus();
    }
    records = records.subspan(1);
    return visit(record);
  });
}

// Whether the layers that `table` adds to `base` are exactly its changes. With
// admission, they also contain keys that never had a row.
bool Extends(const v1::ManifestTable& table, const v1::ManifestTable& base) {
  return table.spec().admit_after() <= 1 &&
         base.layers_size() <= table.layers_size() &&
         std::equal(base.layers().begin(), base.layers().end(),
                    table.layers().begin(), [](const auto& a, const auto& b) {
                      return a.snapshot_id() == b.snapshot_id();
                    });
}

// Indexes the changed and the deleted keys. Removes the layers that need not be
// read from `table`.
absl::StatusOr<Index> IndexChanges(SnapshotReader& reader,
                                   const v1::ManifestTable& base,
                                   v1::ManifestTable& table) {
  if (base.spec().dim() != table.spec().dim()) {
    return absl::FailedPreconditionError(absl::StrCat(
        "table ", table.spec().name(), " has dim ", base.spec().dim(),
        " in one snapshot and dim ", table.spec().dim(), " in the other"));
  }
  if (Extends(table, base)) {
    table.mutable_layers()->DeleteSubrange(0, base.layers_size());
    return BuildIndex(reader, table);
  }
  PARAMO_ASSIGN_OR_RETURN(const Index before, BuildIndex(reader, base));
  PARAMO_ASSIGN_OR_RETURN(Index index, BuildIndex(reader, table));
  absl::erase_if(index, [](const auto& row) { return !row.second.ordinal; });
  for (const auto& [key, old] : before) {
    if (old.ordinal == 0) continue;
    const auto [now, deleted] = index.try_emplace(key);
    if (!deleted && now->second.value_hash == old.value_hash) index.erase(now);
  }
  return index;
}

absl::StatusOr<ExportedRows> WriteSparse(SnapshotReader& reader,
                                         const v1::ManifestTable& table,
                                         const Index& index,
                                         const ExportOrigin& origin,
                                         const ExportOptions& options) {
  const size_t dim = table.spec().dim();
  const std::vector<ExportedRecord> records = ListRecords(index);
  std::vector<uint64_t> keys(records.size());
  std::ranges::transform(records, keys.begin(), &ExportedRecord::key);
  TensorLayout layout = {{{"keys", keys}}, "values", {keys.size(), dim}};
  layout.storage = StorageFormatName(table.spec().storage());
  layout.metadata = origin.ToMetadata();
  std::vector<uint64_t> deleted;
  if (!options.since.empty()) {
    for (const auto& [key, version] : index) {
      if (version.ordinal == 0) deleted.push_back(key);
    }
    std::sort(deleted.begin(), deleted.end());
    layout.key_arrays.push_back({"deleted", deleted});
  }
  const auto produce = [&](FloatSink sink) {
    return VisitRows(reader, table, records, [&](const char* record) {
      return sink(ValuesOf(record, dim));
    });
  };
  PARAMO_RETURN_IF_ERROR(WriteTensorFile(options.file, layout, produce));
  return ExportedRows{.rows = keys.size(), .deleted = deleted.size()};
}

absl::StatusOr<ExportedRows> WriteDense(SnapshotReader& reader,
                                        const v1::ManifestTable& table,
                                        const Index& index,
                                        const std::string& file) {
  const v1::TableSpec& spec = table.spec();
  const auto& shape = spec.tensor().shape();
  const TensorLayout layout = {{}, "value", {shape.begin(), shape.end()}};
  const uint64_t elements = Elements(layout.shape);
  const uint64_t blocks = (elements + spec.dim() - 1) / spec.dim();
  const std::vector<ExportedRecord> records = ListRecords(index);
  // Only the servers can compute initial values.
  if (records.size() < blocks &&
      spec.initializer().kind() != v1::Initializer::ZEROS) {
    return absl::FailedPreconditionError(absl::StrCat(
        "tensor ", spec.name(),
        " has blocks that were never updated; restore it and use `paramo "
        "table export`"));
  }
  if (elements * sizeof(float) > AvailableMemory()) {
    return absl::ResourceExhaustedError(
        absl::StrCat("tensor ", spec.name(), " does not fit in memory"));
  }
  std::vector<float> values(blocks * spec.dim());
  const auto place = [&](const char* record) {
    if (const uint64_t block = RecordHeader::Of(record).key; block < blocks) {
      std::copy_n(ValuesOf(record, spec.dim()).data(), spec.dim(),
                  &values[block * spec.dim()]);
    }
    return absl::OkStatus();
  };
  PARAMO_RETURN_IF_ERROR(VisitRows(reader, table, records, place));
  values.resize(elements);
  PARAMO_RETURN_IF_ERROR(WriteTensorFile(
      file, layout, [&](FloatSink sink) { return sink(values); }));
  return ExportedRows{.rows = blocks};
}

absl::StatusOr<v1::ManifestTable> LoadTable(BlobStore& store,
                                            const std::string& snapshot,
                                            const std::string& name,
                                            v1::Manifest& manifest) {
  PARAMO_ASSIGN_OR_RETURN(manifest, SnapshotRepository(store).Load(snapshot));
  PARAMO_RETURN_IF_ERROR(Summarize(manifest).status());
  PARAMO_ASSIGN_OR_RETURN(const auto* table, FindTable(manifest, name));
  return *table;
}

absl::StatusOr<ExportedRows> Export(const std::string& name,
                                    const std::string& url,
                                    const ExportOptions& options) {
  PARAMO_RETURN_IF_ERROR(CheckTensorFileName(options.file));
  PARAMO_ASSIGN_OR_RETURN(const auto store, OpenBlobStore(url));
  ExportOrigin origin = {
      .table = options.table, .snapshot = name, .since = options.since};
  v1::Manifest manifest;
  PARAMO_ASSIGN_OR_RETURN(auto table,
                          LoadTable(*store, name, options.table, manifest));
  origin.snapshot_id = manifest.id();
  SnapshotReader reader(*store, options.progress);
  const bool dense = table.spec().has_tensor();
  Index index;
  if (dense || options.since.empty()) {
    PARAMO_ASSIGN_OR_RETURN(index, BuildIndex(reader, table));
  } else {
    v1::Manifest earlier;
    PARAMO_ASSIGN_OR_RETURN(const auto base, LoadTable(*store, options.since,
                                                       options.table, earlier));
    origin.since_id = earlier.id();
    PARAMO_ASSIGN_OR_RETURN(index, IndexChanges(reader, base, table));
  }
  if (dense) return WriteDense(reader, table, index, options.file);
  ErasedRows erased(*store, manifest);
  const TableAliases names = {table.spec().name()};
  PARAMO_ASSIGN_OR_RETURN(const auto erased_keys, erased.Fetch({names}));
  for (auto& [key, version] : index) {
    if (erased_keys[0].Contains(key)) version = {};  // as a deletion
  }
  PARAMO_ASSIGN_OR_RETURN(ExportedRows done,
                          WriteSparse(reader, table, index, origin, options));
  done.warnings = erased.warnings();
  return done;
}

}  // namespace
}  // namespace paramo::client

namespace paramo {
inline namespace sdk {

Result<ExportedRows> ExportSnapshot(const std::string& name,
                                    const std::string& url,
                                    const ExportOptions& options) {
  return client::SnapshotResult("export", client::Export(name, url, options));
}

}  // namespace sdk
}  // namespace paramo
