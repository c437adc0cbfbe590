#include "worker/data/shares/shared_matches.h"

#include "common/base/status.h"
#include "worker/data/record_bytes.h"

namespace paramo {

absl::Status SharedMatches::PublishTestRows(size_t share,
                                            const IsEvaluated& is_evaluated) {
  if (!has_test_file()) return absl::OkStatus();
  std::string record;
  for (const size_t block : layout_.shares[share]) {
    if (block < layout_.train_blocks) continue;
    PARAMO_ASSIGN_OR_RETURN(const auto* loaded, cache_.Load(block));
    const RowRange range = {loaded->first_identity, loaded->counts.examples};
    PARAMO_ASSIGN_OR_RETURN(const auto rows, cache_.identities().Read(range));
    for (size_t place = 0; place < rows.size(); ++place) {
      if (is_evaluated(block, place)) record_bytes::Put(rows[place], record);
    }
  }
  return Put(SurveyTopic::kTestRows, share, std::move(record));
}

absl::Status SharedMatches::PublishMatches(size_t share) {
  PARAMO_RETURN_IF_ERROR(FetchTestRows());
  if (!test_.has_value()) return absl::OkStatus();
  std::vector<RowRange> ranges;
  for (const size_t block : layout_.shares[share]) {
    if (block >= layout_.train_blocks) continue;
    PARAMO_ASSIGN_OR_RETURN(const auto* loaded, cache_.Load(block));
    ranges.push_back({loaded->first_identity, loaded->counts.examples});
  }
  TestMatches matches(*test_);
  PARAMO_RETURN_IF_ERROR(matches.Compare(cache_.identities(), ranges));
  return Put(SurveyTopic::kTestMatches, share, matches.marks());
}

absl::StatusOr<TestOverlap> SharedMatches::FetchOverlap(
    std::span<const uint64_t> known) {
  TestOverlap overlap;
  PARAMO_RETURN_IF_ERROR(FetchTestRows());
  if (!test_.has_value()) return overlap;
  TestMatches matches(*test_);
  for (size_t share = 0; share < layout_.shares.size(); ++share) {
    PARAMO_ASSIGN_OR_RETURN(const auto marks,
                            Get(SurveyTopic::kTestMatches, share));
    if (!marks.has_value()) return overlap;
    PARAMO_RETURN_IF_ERROR(matches.Merge(*marks));
  }
  matches.AppendTo(overlap, known);
  return overlap;
}

absl::Status SharedMatches::Put(SurveyTopic topic, size_t share,
                                std::string record) {
  return exchange_.put(topic, share, own_[{topic, share}] = std::move(record));
}

absl::StatusOr<std::optional<std::string>> SharedMatches::Get(
    SurveyTopic topic, size_t share) const {
  const auto own = own_.find({topic, share});
  if (own != own_.end()) return std::optional(own->second);
  return exchange_.get(topic, share);
}

absl::Status SharedMatches::FetchTestRows() {
  if (!has_test_file() || test_.has_value()) return absl::OkStatus();
  std::vector<RowIdentity> rows;
  for (size_t share = 0; share < layout_.shares.size(); ++share) {
    PARAMO_ASSIGN_OR_RETURN(const auto record,
                            Get(SurveyTopic::kTestRows, share));
    if (!record.has_value()) return absl::OkStatus();
    for (absl::string_view rest = *record; !rest.empty();) {
      if (record_bytes::Take(rest, rows.emplace_back())) continue;
      return absl::DataLossError("a record of the data survey is malformed");
    }
  }
  test_ = std::move(rows);
  return absl::OkStatus();
}

}  // namespace paramo
