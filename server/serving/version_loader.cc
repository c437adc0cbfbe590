#include "server/serving/version_loader.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <cstring>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/routing/record_table.h"
#include "paramo/v1/manifest.pb.h"
#include "server/rule/row_header.h"
#include "server/store/runs/record.h"

namespace paramo::serving {
namespace {

// Scanning a smaller layer is about as fast as searching its graph.
constexpr uint64_t kIndexedRowsMin = 4096;

absl::StatusOr<LayeredTable> MakeEmptyTable(const v1::ManifestTable& stored,
                                            Sharding sharding) {
  constexpr std::array kCodecOfStorage = {"f32", "f16", "bf16"};
  const v1::TableSpec& spec = stored.spec();
  const v1::Initializer& initializer = spec.initializer();
  LayeredTable table;
  table.name = spec.name();
  table.dim = spec.dim();
  table.rows = stored.rows();
  table.shape = {spec.tensor().shape().begin(), spec.tensor().shape().end()};
  table.seed = spec.seed();
  table.initializer = {static_cast<Initializer::Kind>(initializer.kind()),
                       initializer.a(), initializer.fan_in(),
                       initializer.fan_out()};
  if (table.shape.empty()) table.sharding = sharding;
  const auto storage = static_cast<size_t>(spec.storage());
  if (!table.initializer.Validate().ok() || storage >= kCodecOfStorage.size()) {
    return absl::FailedPreconditionError(absl::StrCat(
        "table ", table.name,
        " has an initializer or a storage format that this release lacks"));
  }
  PARAMO_ASSIGN_OR_RETURN(table.codec, FindCodec(kCodecOfStorage[storage]));
  return table;
}

// A shard's share of the keys is binomial; this allows 8 standard deviations.
uint64_t KeysOfShardMax(uint64_t keys, const Sharding& sharding) {
  const uint64_t mean = keys / sharding.count;
  return std::min(keys, mean + 8 * static_cast<uint64_t>(std::sqrt(mean)) + 32);
}

absl::StatusOr<std::unique_ptr<GraphIndex>> BuildGraph(
    const LayeredTable& table, const Layer& layer, const Continue& proceed) {
  auto index =
      std::make_unique<GraphIndex>(table.dim, *table.indexed_for, layer.rows());
  const auto add = [&](absl::Span<const Key> keys,
                       absl::Span<const float> values) {
    PARAMO_RETURN_IF_ERROR(proceed());
    return index->Add(keys, values);
  };
  PARAMO_RETURN_IF_ERROR(table.ScanLayer(layer, add));
  return index;
}

}  // namespace

VersionLoader::VersionLoader(const versions::Registry& registry,
                             LoaderOptions options, MetricsRegistry& metrics)
    : registry_(registry),
      options_(std::move(options)),
      rows_read_(metrics.AddCounter(
          "paramo_serve_rows_read_total",
          "Rows and deleted keys read from the store of versions.")),
      cache_(options_.memory_bytes_max, options_.data_dir, metrics) {}

absl::StatusOr<VersionPtr> VersionLoader::Load(uint64_t number,
                                               const Continue& proceed) {
  PARAMO_ASSIGN_OR_RETURN(const versions::Version published,
                          registry_.Resolve(absl::StrCat(number)));
  PARAMO_ASSIGN_OR_RETURN(const v1::Manifest snapshot,
                          registry_.LoadManifest(published));
  cache_.TakeSmallestRefusal();
  auto version = std::make_shared<LoadedVersion>();
  version->number = number;
  version->snapshot_id = published.snapshot_id;
  PARAMO_ASSIGN_OR_RETURN(
      version->records,
      ModelRecords::Load(registry_.store(), snapshot, options_.model, cache_));
  const VersionPtr earlier_attempt = std::exchange(unfinished_, version);
  for (const v1::ManifestTable& stored : snapshot.tables()) {
    if (IsRecordStore(stored.spec().dim(), stored.spec().seed())) continue;
    LayeredTable& table = version->tables[stored.spec().name()];
    PARAMO_ASSIGN_OR_RETURN(table, MakeEmptyTable(stored, options_.sharding));
    PARAMO_RETURN_IF_ERROR(LoadLayers(stored, proceed, table));
  }
  PARAMO_RETURN_IF_ERROR(AddIndexes(proceed, *version));
  version->refused_bytes = cache_.TakeSmallestRefusal();
  return std::exchange(unfinished_, nullptr);
}

bool VersionLoader::CanImprove(const LoadedVersion& version) const {
  return cache_.HasRoomFor(version.refused_bytes) || version.HasDamagedLayer();
}

absl::Status VersionLoader::LoadLayers(const v1::ManifestTable& stored,
                                       const Continue& proceed,
                                       LayeredTable& table) {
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
      return ReadLayer(stored, position, table, proceed, builder);
    };
    PARAMO_ASSIGN_OR_RETURN(auto layer, cache_.GetLayer(source, fill));
    table.levels.push_back({source.id, std::move(layer), nullptr});
  }
  return absl::OkStatus();
}

absl::Status VersionLoader::ReadLayer(const v1::ManifestTable& stored,
                                      int position, const LayeredTable& table,
                                      const Continue& proceed,
                                      LayerBuilder& builder) {
  const uint32_t admit_after = stored.spec().admit_after();
  std::vector<uint8_t> narrow(table.codec->row_bytes(table.dim));
  // Returns null for a deleted key, and for one that awaits admission.
  const auto value_of = [&](absl::string_view record) -> const uint8_t* {
    if (record.size() == kDeletionRecordBytes) return nullptr;
    RowHeader header;
    std::memcpy(&header, record.data(), sizeof header);
    if (header.count > 0 && header.count < admit_after) return nullptr;
    const char* wide = record.data() + sizeof header;
    if (table.codec->in_place) return reinterpret_cast<const uint8_t*>(wide);
    table.codec->encode(reinterpret_cast<const float*>(wide), table.dim,
                        /*seed=*/0, narrow.data());
    return narrow.data();
  };
  std::vector<Chunk> chunks = DeletionChunks(stored.layers(position));
  std::ranges::copy(RowChunks(stored, stored.layers(position)),
                    std::back_inserter(chunks));
  for (const Chunk& chunk : chunks) {
    const auto add_block = [&](absl::string_view block) {
      rows_read_.Add(block.size() / chunk.record_bytes);
      for (; !block.empty(); block.remove_prefix(chunk.record_bytes)) {
        const Key key = RecordKey(block);
        if (!table.sharding.Owns(key)) continue;
        const uint8_t* value = value_of(block.substr(0, chunk.record_bytes));
        if (value == nullptr && position == 0) continue;
        PARAMO_RETURN_IF_ERROR(builder.Add(key, value));
      }
      return proceed();
    };
    PARAMO_RETURN_IF_ERROR(ReadChunk(registry_.store(), chunk, add_block));
  }
  return absl::OkStatus();
}

absl::Status VersionLoader::AddIndexes(const Continue& proceed,
                                       LoadedVersion& version) {
  for (const auto& [name, similarity] : options_.approximate) {
    const auto found = version.FindTable(name);
    version.warning.Update(Annotate(found.status(), "--approximate"));
    if (!found.ok() || (*found)->indexed_for.has_value()) continue;
    LayeredTable& table = version.tables[(*found)->name];
    table.indexed_for = similarity;
    for (LayeredTable::Level& level : table.levels) {
      const Layer& layer = *level.layer;
      if (layer.rows() < kIndexedRowsMin) continue;
      PARAMO_ASSIGN_OR_RETURN(
          level.index,
          cache_.GetIndex(level.id,
                          GraphIndex::EstimateBytes(layer.rows(), table.dim),
                          [&] { return BuildGraph(table, layer, proceed); }));
      if (level.index != nullptr) continue;
      version.warning.Update(absl::ResourceExhaustedError(absl::StrCat(
          "the index of ", table.name,
          " does not fit in --memory-limit, so searches scan its rows")));
    }
  }
  return absl::OkStatus();
}

}  // namespace paramo::serving
