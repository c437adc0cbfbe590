// What the workers of a job tell each other about their shares of the data
// (docs/adr/0026-workers-survey-their-shares.md).
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "worker/data/example_store.h"
#include "worker/data/labelled_data.h"

namespace paramo {

// Each share has one record per topic. The numbers are stored.
enum class SurveyTopic {
  kCounts = 0,
  kSummary = 1,
  kHeldOut = 2,
  kWhole = 3,
  kRows = 4,
  // Stored surveys may have records of topic 5, which are not read.
  kProfiles = 6,
  // The survey table uses 7 itself.
  kTestRows = 8,
  kTestMatches = 9
};

// Carries records between workers. A record is a pure function of the files,
// so any worker may compute it, and more than one may.
struct SurveyExchange {
  using Compute = std::function<absl::StatusOr<std::string>(size_t share)>;

  // Returns the record of every share, and publishes those that it computes.
  std::function<absl::StatusOr<std::vector<std::string>>(SurveyTopic,
                                                         const Compute&)>
      gather;
  std::function<absl::Status(SurveyTopic, size_t share, const std::string&)>
      put;
  // Returns nothing if the record is missing. `put` and `get` are also called
  // after the survey.
  std::function<absl::StatusOr<std::optional<std::string>>(SurveyTopic,
                                                           size_t share)>
      get;
  std::function<absl::Status()> check;  // an error interrupts the survey
  bool is_local = false;                // no other process takes part
};

// The exchange of a process that surveys all shares itself.
SurveyExchange LocalExchange(size_t shares);

struct BlockCounts {
  uint64_t examples = 0;
  uint64_t features = 0;
  uint64_t fingerprint = 0;

  bool operator==(const BlockCounts&) const = default;
};

struct ShareCounts {
  std::string problem;  // of the share's block after `blocks`, if any
  std::vector<BlockCounts> blocks;
  std::vector<std::string> labels;     // as written, in order of appearance
  std::vector<BlockBadRows> bad_rows;  // by block, if the job allows any
};

struct ShareSummary {
  ClassCounts train;
  ClassCounts held_out;
  std::string moments;  // FeatureScaler::Encode
};

std::string EncodeRecord(const ShareCounts& counts);
std::string EncodeRecord(const ShareSummary& summary);
std::string EncodeRecord(const std::vector<BlockRows>& blocks);
// Adds to a record of SurveyTopic::kHeldOut.
void AppendToRecord(const StoredExample& example, std::string& record);

// Errors: DATA_LOSS for a malformed record; those of `visit`.
absl::StatusOr<ShareCounts> DecodeCounts(absl::string_view record);
absl::StatusOr<ShareSummary> DecodeSummary(absl::string_view record);
absl::StatusOr<std::vector<BlockRows>> DecodeRows(absl::string_view record);
absl::Status DecodeExamples(
    absl::string_view record,
    const std::function<absl::Status(const StoredExample&)>& visit);

}  // namespace paramo
