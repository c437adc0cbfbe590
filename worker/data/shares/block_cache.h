// Parses blocks of the data on demand and keeps their examples.
#pragma once

#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/cache/example_loader.h"
#include "worker/data/example_store.h"
#include "worker/data/files/block_prefetch.h"
#include "worker/data/files/example_files.h"
#include "worker/data/label_set.h"
#include "worker/data/shares/share_layout.h"
#include "worker/data/shares/survey_records.h"
#include "worker/data/split/test_matches.h"

namespace paramo {

// Borrows the layout and the format. Threads: one at a time.
class BlockCache {
 public:
  struct Loaded {
    uint64_t first_row = 0;  // in store(); the block's examples follow in order
    uint64_t first_identity = 0;  // likewise in identities()
    BlockCounts counts;
    BlockRows rows;
    std::vector<std::string> labels;  // one spelling of each
    ColumnProfiles profiles;
    BlockBadRows bad_rows;
  };

  BlockCache(const ShareLayout& layout, const ExampleFormat& format,
             const DataPaths& paths,
             std::shared_ptr<const FeatureScaler> scaler);

  // Reads the block unless it is cached. The result stays valid.
  // Errors: INVALID_ARGUMENT if it differs from what Expect was given; those
  //         of ExampleLoader.
  absl::StatusOr<const Loaded*> Load(size_t block,
                                     BadRowGuard* guard = nullptr);

  // For a caller that is about to load `blocks` in this order.
  BlockPrefetch Prefetch(const std::vector<size_t>& blocks) const;

  // Sets what the survey found in each block.
  void Expect(std::vector<BlockCounts> counts) {
    expected_ = std::move(counts);
  }

  ExampleStore& store() { return store_; }
  // Empty without a test file.
  const RowIdentities& identities() const { return identities_; }
  LabelSet& labels() { return labels_; }
  ExampleLoader& loader() { return loader_; }

 private:
  absl::Status Parse(size_t block, BadRowGuard* guard);

  const std::vector<DataBlock>& blocks_;
  LabelSet labels_;  // its ids are valid in this process only
  ExampleStore store_;
  ExampleLoader loader_;
  const bool has_test_file_;
  RowIdentities identities_;
  std::vector<std::optional<Loaded>> loaded_;
  std::vector<BlockCounts> expected_;
};

}  // namespace paramo
