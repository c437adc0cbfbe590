#include "worker/data/shares/block_cache.h"

#include <bit>
#include <bitset>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"

namespace paramo {

BlockCache::BlockCache(const ShareLayout& layout, const ExampleFormat& format,
                       const DataPaths& paths,
                       std::shared_ptr<const FeatureScaler> scaler)
    : blocks_(layout.blocks),
      labels_(format),
      store_(paths.cache_dir, format, std::move(scaler), paths.threads),
      loader_(format, labels_, store_,
              CacheForecast(paths.cache_dir, blocks_, layout.shares.size(),
                            format.count_keys)),
      has_test_file_(!paths.test_file.empty()),
      identities_(paths.cache_dir),
      loaded_(blocks_.size()) {}

absl::StatusOr<const BlockCache::Loaded*> BlockCache::Load(size_t block,
                                                           BadRowGuard* guard) {
  const std::optional<Loaded>& loaded = loaded_[block];
  absl::Status status = loaded ? absl::OkStatus() : Parse(block, guard);
  const bool surveyed = !expected_.empty();
  if (loaded && (!surveyed || loaded->counts == expected_[block])) {
    return &*loaded;
  }
  if (!status.ok() && !(surveyed && (absl::IsInvalidArgument(status) ||
                                     absl::IsFailedPrecondition(status)))) {
    return status;
  }
  return absl::InvalidArgumentError(absl::StrCat(
      blocks_[block].path,
      " differs from the file that the job started with; restore it, or end "
      "the job with `paramo job stop` and start it again"));
}

BlockPrefetch BlockCache::Prefetch(const std::vector<size_t>& blocks) const {
  std::vector<const DataBlock*> missing;
  for (const size_t block : blocks) {
    if (!loaded_[block]) missing.push_back(&blocks_[block]);
  }
  return BlockPrefetch(std::span(missing));
}

absl::Status BlockCache::Parse(size_t block, BadRowGuard* guard) {
  Loaded loaded;
  loaded.first_row = store_.examples();
  loaded.first_identity = identities_.size();
  BlockCounts& counts = loaded.counts;
  std::bitset<kLabelsMax> seen;
  const auto add = [&](const ExampleDigest& example, Label label) {
    if (!seen[label.id]) loaded.labels.emplace_back(example.label);
    seen[label.id] = true;
    loaded.rows.Add(example.row);
    ++counts.examples;
    counts.features += example.features;
    counts.fingerprint =
        Mix64(counts.fingerprint + std::bit_cast<uint32_t>(example.weight) +
              HashBytes64(example.label.data(), example.label.size())) ^
        example.features_hash;
    return has_test_file_ ? identities_.Append(example.row) : absl::OkStatus();
  };
  PARAMO_RETURN_IF_ERROR(loader_.Load(blocks_[block], add, guard));
  loaded.bad_rows = loader_.bad_rows();
  loaded.profiles = loader_.profiles();
  loaded_[block] = std::move(loaded);
  return absl::OkStatus();
}

}  // namespace paramo
