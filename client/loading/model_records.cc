#include "client/loading/model_records.h"

#include <algorithm>
#include <array>
#include <cstring>
#include <numeric>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/model/saved_model.h"
#include "common/base/status.h"
#include "common/serving/limits.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::serving {
namespace {

constexpr size_t kBlockBytes = 1000;  // four fill a page on disk

constexpr uint64_t BlocksFor(uint64_t bytes) {
  return (bytes + kBlockBytes - 1) / kBlockBytes;
}

// See docs/formats/model_manifest.md.
bool IsTrainingState(const std::string& name) {
  return name == "replica/training" || name.starts_with("replica/residual/") ||
         name.starts_with("residual/") || name.starts_with("extras/");
}

absl::Status AddBlocks(const std::string& value, Key key,
                       LayerBuilder& builder) {
  for (size_t at = 0; at < value.size(); at += kBlockBytes) {
    std::array<uint8_t, kBlockBytes> block = {};
    value.copy(reinterpret_cast<char*>(block.data()), kBlockBytes, at);
    PARAMO_RETURN_IF_ERROR(builder.Add(key++, block.data()));
  }
  return absl::OkStatus();
}

}  // namespace

absl::StatusOr<ModelRecords> ModelRecords::Load(BlobStore& store,
                                                const v1::Manifest& snapshot,
                                                const std::string& name,
                                                LayerCache& cache,
                                                LoadContext& load) {
  PARAMO_ASSIGN_OR_RETURN(model::SavedModel saved,
                          model::ReadSavedModel(store, snapshot, name));
  std::erase_if(saved.records,
                [](const auto& one) { return IsTrainingState(one.first); });
  ModelRecords result;
  result.json = std::move(saved.model.info.json);
  for (const ModelEntry& entry : saved.model.info.entries) {
    if (!entry.table.empty()) result.tables[entry.name] = entry.table;
  }
  uint64_t count = 0;
  for (const auto& [key, record] : saved.records) {
    result.entries[key] = {count, record.value.size(), record.version};
    count += BlocksFor(record.value.size());
  }
  const LayerSource source = {.id = absl::StrCat("records/", snapshot.id()),
                              .size = {kBlockBytes, count},
                              .is_first = true};
  const auto fill = [&](LayerBuilder& builder) {
    for (const auto& [key, entry] : result.entries) {
      PARAMO_RETURN_IF_ERROR(
          AddBlocks(saved.records[key].value, entry.first_block, builder));
    }
    return absl::OkStatus();
  };
  PARAMO_ASSIGN_OR_RETURN(result.blocks, cache.GetLayer(source, load, fill));
  return result;
}

absl::StatusOr<std::string> ModelRecords::ReadPage(const Entry& entry,
                                                   uint64_t offset) const {
  const size_t size = std::min<uint64_t>(entry.size - offset, kRecordPageBytes);
  const size_t skipped = offset % kBlockBytes;
  std::vector<Key> keys(BlocksFor(skipped + size));
  std::iota(keys.begin(), keys.end(), entry.first_block + offset / kBlockBytes);
  std::vector<uint32_t> pending(keys.size());
  std::iota(pending.begin(), pending.end(), 0);
  std::string bytes(keys.size() * kBlockBytes, '\0');
  PARAMO_RETURN_IF_ERROR(
      blocks->Find(keys, pending, [&](uint32_t index, const uint8_t* block) {
        std::memcpy(&bytes[index * kBlockBytes], block, kBlockBytes);
      }));
  return bytes.substr(skipped, size);
}

}  // namespace paramo::serving
