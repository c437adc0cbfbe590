#include "worker/data/shares/block_cache.h"

#include <bit>
#include <bitset>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"

namespace paramo {

BlockCache::BlockCache(const std::vector<DataBlock>& blocks,
                       const ExampleFormat& format,
                       const std::string& cache_dir,
                       std::shared_ptr<const FeatureScaler> scaler)
    : blocks_(blocks),
      format_(format),
      labels_(format),
      store_(cache_dir, format, std::move(scaler)),
      loaded_(blocks.size()) {}

absl::StatusOr<const BlockCache::Loaded*> BlockCache::Load(size_t block) {
  const std::optional<Loaded>& loaded = loaded_[block];
  const absl::Status status = loaded ? absl::OkStatus() : Parse(block);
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

absl::Status BlockCache::Parse(size_t block) {
  Loaded loaded;
  loaded.first_row = static_cast<uint32_t>(store_.examples());
  BlockCounts& counts = loaded.counts;
  std::bitset<kLabelsMax> seen;
  const auto add = [&](const Example& example,
                       const Position& position) -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(const Label label,
                            labels_.Add(example.label, position));
    if (!seen[label.id]) loaded.labels.emplace_back(example.label);
    seen[label.id] = true;
    const std::vector<Feature>& features = example.features;
    hasher_.Add(example, loaded.rows);
    ++counts.examples;
    counts.features += features.size();
    counts.fingerprint =
        Mix64(counts.fingerprint + std::bit_cast<uint32_t>(example.weight) +
              HashBytes64(example.label.data(), example.label.size())) ^
        HashBytes64(features.data(), features.size() * sizeof(Feature));
    return store_.Append(label, example.weight, features);
  };
  PARAMO_RETURN_IF_ERROR(ReadBlock(blocks_[block], format_, add).status());
  loaded_[block] = std::move(loaded);
  return absl::OkStatus();
}

}  // namespace paramo
