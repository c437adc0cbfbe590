// A record of a data survey. Oracle: what is accepted encodes to the input.
#include "tests/fuzz/fuzz_input.h"
#include "worker/data/survey_records.h"

extern "C" int LLVMFuzzerTestOneInput(const uint8_t* data, size_t size) {
  using namespace paramo;
  const absl::string_view record(reinterpret_cast<const char*>(data), size);
  const auto counts = DecodeCounts(record);
  PARAMO_CHECK(!counts.ok() || EncodeRecord(*counts) == record);
  const auto summary = DecodeSummary(record);
  PARAMO_CHECK(!summary.ok() || EncodeRecord(*summary) == record);
  std::string again;
  const absl::Status status =
      DecodeExamples(record, [&](const StoredExample& example) {
        AppendToRecord(example, again);
        return absl::OkStatus();
      });
  PARAMO_CHECK(!status.ok() || again == record);
  return 0;
}
