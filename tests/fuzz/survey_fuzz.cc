// A record of a data survey, or a training summary.
// Oracle: what is accepted encodes to the input.
#include "common/features/column_profile.h"
#include "tests/fuzz/fuzz_input.h"
#include "worker/data/shares/survey_records.h"
#include "worker/data/split/training_summary.h"

PARAMO_FUZZ_TARGET(survey, const uint8_t* data, size_t size) {
  using namespace paramo;
  const absl::string_view record(reinterpret_cast<const char*>(data), size);
  const auto counts = DecodeCounts(record);
  PARAMO_CHECK(!counts.ok() || EncodeRecord(*counts) == record);
  const auto summary = DecodeSummary(record);
  PARAMO_CHECK(!summary.ok() || EncodeRecord(*summary) == record);
  const auto rows = DecodeRows(record);
  PARAMO_CHECK(!rows.ok() || EncodeRecord(*rows) == record);
  if (ColumnProfiles profiles; MergeEncodedProfiles(record, profiles).ok()) {
    ColumnProfiles twice = profiles;
    const std::string encoded = EncodeProfiles(profiles);
    PARAMO_CHECK(MergeEncodedProfiles(encoded, twice).ok() &&
                 EncodeProfiles(twice) == encoded);
  }
  if (const auto summary = DecodeTrainingSummary(record);
      summary.ok() && size > 0) {
    const std::string encoded = EncodeTrainingSummary(*summary);
    PARAMO_CHECK(record.substr(0, encoded.size()) == encoded);
  }
  std::string again;
  const absl::Status status =
      DecodeExamples(record, [&](const StoredExample& example) {
        AppendToRecord(example, again);
        return absl::OkStatus();
      });
  PARAMO_CHECK(!status.ok() || again == record);
  return 0;
}
