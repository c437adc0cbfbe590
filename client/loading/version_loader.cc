#include "client/loading/version_loader.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/loading/version_rows.h"
#include "common/base/status.h"
#include "common/routing/record_table.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::serving {
namespace {

// Scanning a smaller layer is about as fast as searching its index.
constexpr uint64_t kIndexedRowsMin = 1024;

bool IsLoadedForScoring(const std::string& table, const ModelRecords& records) {
  return std::ranges::any_of(
      scoring::PublishedModel::kLoadedEntries, [&](const char* entry) {
        const auto found = records.tables.find(entry);
        return found != records.tables.end() && found->second == table;
      });
}

absl::StatusOr<LayeredTable> MakeEmptyTable(const v1::ManifestTable& stored,
                                            const ModelRecords& records,
                                            const LoaderOptions& options) {
  constexpr std::array kCodecOfStorage = {"f32", "f16", "bf16"};
  const v1::TableSpec& spec = stored.spec();
  LayeredTable table;
  table.name = spec.name();
  table.dim = spec.dim();
  table.rows = stored.rows();
  table.shape = {spec.tensor().shape().begin(), spec.tensor().shape().end()};
  table.seed = spec.seed();
  table.initializer = InitializerOf(spec.initializer());
  // Every process has all rows of the other tables, without rounding.
  const bool is_sparse =
      table.shape.empty() &&
      !(options.scores && IsLoadedForScoring(table.name, records));
  if (is_sparse) table.sharding = options.sharding;
  const auto storage = static_cast<size_t>(spec.storage());
  if (!table.initializer.Validate().ok() || storage >= kCodecOfStorage.size()) {
    return absl::FailedPreconditionError(absl::StrCat(
        "table ", table.name,
        " has an initializer or a storage format that this release lacks"));
  }
  PARAMO_ASSIGN_OR_RETURN(table.codec, FindCodec(kCodecOfStorage[storage]));
  if (options.int8_rows && is_sparse) {
    PARAMO_ASSIGN_OR_RETURN(const Codec* const int8, FindCodec("int8"));
    // The scale of a row outweighs the saving in very narrow tables.
    if (int8->row_bytes(table.dim) < table.codec->row_bytes(table.dim)) {
      table.codec = int8;
    }
  }
  return table;
}

// A shard's share of the keys is binomial; this allows 8 standard deviations.
uint64_t KeysOfShardMax(uint64_t keys, const Sharding& sharding) {
  const uint64_t mean = keys / sharding.count;
  return std::min(keys, mean + 8 * static_cast<uint64_t>(std::sqrt(mean)) + 32);
}

}  // namespace

VersionLoader::VersionLoader(const versions::Registry& registry,
                             LoaderOptions options, MetricsRegistry& metrics)
    : registry_(registry),
      options_(std::move(options)),
      reader_(registry.store(), options_.read_threads, metrics),
      cache_(options_.memory_bytes_max, options_.data_dir, metrics),
      indexer_(metrics) {
  for (const auto& [name, similarity] : options_.approximate) {
    meters_.try_emplace(name, name, metrics);
  }
}

absl::StatusOr<VersionPtr> VersionLoader::Load(uint64_t number,
                                               LoadContext load,
                                               VersionPtr& unfinished) {
  PARAMO_ASSIGN_OR_RETURN(const versions::Version published,
                          registry_.Resolve(absl::StrCat(number)));
  PARAMO_ASSIGN_OR_RETURN(const v1::Manifest snapshot,
                          registry_.LoadManifest(published));
  auto version = std::make_shared<LoadedVersion>();
  version->number = number;
  version->snapshot_id = published.snapshot_id;
  version->created_at = absl::FromUnixMillis(published.created_unix_ms);
  PARAMO_ASSIGN_OR_RETURN(version->records,
                          ModelRecords::Load(registry_.store(), snapshot,
                                             options_.model, cache_, load));
  const VersionPtr earlier_attempt = std::exchange(unfinished, version);
  PARAMO_ASSIGN_OR_RETURN(const auto hidden, erasures_.Follow(snapshot));
  for (int i = 0; i < snapshot.tables_size(); ++i) {
    const v1::ManifestTable& stored = snapshot.tables(i);
    if (IsRecordStore(stored.spec().dim(), stored.spec().seed())) continue;
    LayeredTable& table = version->tables[stored.spec().name()];
    PARAMO_ASSIGN_OR_RETURN(table,
                            MakeEmptyTable(stored, version->records, options_));
    table.hidden = hidden[i];
    PARAMO_RETURN_IF_ERROR(LoadLayers(stored, load, table));
  }
  if (options_.scores) {
    using scoring::PublishedModel;
    PARAMO_ASSIGN_OR_RETURN(auto model,
                            PublishedModel::Load(LocalRowsOf(*version)));
    version->model = std::make_shared<PublishedModel>(std::move(model));
  }
  AddIndexes(load, *version);
  version->refused_bytes = load.refused_bytes;
  return std::exchange(unfinished, nullptr);
}

bool VersionLoader::CanImprove(const LoadedVersion& version) const {
  return cache_.HasRoomFor(version.refused_bytes) || version.HasDamagedLayer();
}

absl::Status VersionLoader::LoadLayers(const v1::ManifestTable& stored,
                                       LoadContext& load, LayeredTable& table) {
  for (int position = 0; position < stored.layers_size(); ++position) {
    const v1::ManifestLayer& listed = stored.layers(position);
    LayerSource source;
    source.is_first = position == 0;
    source.id = absl::StrCat(listed.snapshot_id(), "/", position, "/",
                             table.dim, table.codec->name);
    uint64_t keys = 0;
    for (const auto* chunks : {&listed.deletions(), &listed.rows()}) {
      for (const v1::ManifestChunk& chunk : *chunks) {
        keys += chunk.records();
        absl::StrAppend(&source.id, "/", chunk.id());
      }
    }
    if (keys == 0) continue;
    source.size = {table.codec->row_bytes(table.dim),
                   KeysOfShardMax(keys, table.sharding)};
    const auto fill = [&](LayerBuilder& builder) {
      return reader_.Read(stored, position, table, load.proceed, builder);
    };
    PARAMO_ASSIGN_OR_RETURN(auto layer, cache_.GetLayer(source, load, fill));
    table.levels.push_back({source.id, std::move(layer), nullptr});
  }
  return absl::OkStatus();
}

void VersionLoader::AddIndexes(LoadContext& load, LoadedVersion& version) {
  for (const auto& [name, similarity] : options_.approximate) {
    const auto found = version.FindTable(name);
    version.warning.Update(Annotate(found.status(), "--approximate"));
    if (!found.ok()) continue;
    LayeredTable& table = version.tables[(*found)->name];
    if (table.indexed_for.value_or(similarity) != similarity) {
      version.warning.Update(absl::InvalidArgumentError(absl::StrCat(
          "--approximate gives two metrics to the table ", table.name,
          ", under its two names; a table has one index")));
    }
    if (table.indexed_for.has_value()) continue;
    table.indexed_for = similarity;
    table.meter = &meters_.at(name);
    for (LayeredTable::Level& level : table.levels) {
      const uint64_t rows = level.layer->rows();
      if (rows < kIndexedRowsMin) continue;
      level.index = cache_.GetIndex(
          absl::StrCat(level.id, ":", static_cast<int>(similarity)),
          ListIndex::EstimateBytes(rows, table.dim), load);
      if (level.index != nullptr) continue;
      version.warning.Update(absl::ResourceExhaustedError(absl::StrCat(
          "the index of ", table.name,
          " does not fit in --memory-limit, so searches scan its rows")));
    }
    indexer_.Add(table);
  }
}

}  // namespace paramo::serving
