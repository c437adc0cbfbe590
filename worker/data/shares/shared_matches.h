// Finds the test rows that any share trains on, within the rounds of a survey.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/shares/block_cache.h"
#include "worker/data/shares/share_layout.h"
#include "worker/data/shares/survey_records.h"
#include "worker/data/split/test_matches.h"

namespace paramo {

// Call each method for all shares, and finish a round of the survey, before the
// next method. Without a test file, they do nothing. Borrows its arguments.
// Errors: DATA_LOSS for a malformed record; those of `cache` and `exchange`.
class SharedMatches {
 public:
  using IsEvaluated = std::function<bool(size_t block, uint64_t place)>;

  SharedMatches(const ShareLayout& layout, BlockCache& cache,
                const SurveyExchange& exchange)
      : layout_(layout), cache_(cache), exchange_(exchange) {}

  absl::Status PublishTestRows(size_t share, const IsEvaluated& is_evaluated);
  absl::Status PublishMatches(size_t share);

  // The test rows are in the order of the held-out examples. There are none if
  // a worker of release 0.11.0 has surveyed a share.
  absl::StatusOr<TestOverlap> FetchOverlap(std::span<const uint64_t> known);

 private:
  bool has_test_file() const {
    return layout_.train_blocks < layout_.blocks.size();
  }
  absl::Status Put(SurveyTopic topic, size_t share, std::string record);
  absl::StatusOr<std::optional<std::string>> Get(SurveyTopic topic,
                                                 size_t share) const;
  // Sets test_ if all shares have published their rows.
  absl::Status FetchTestRows();

  const ShareLayout& layout_;
  BlockCache& cache_;
  const SurveyExchange& exchange_;
  // A local exchange keeps no records.
  std::map<std::pair<SurveyTopic, size_t>, std::string> own_;
  std::optional<std::vector<RowIdentity>> test_;
};

}  // namespace paramo
