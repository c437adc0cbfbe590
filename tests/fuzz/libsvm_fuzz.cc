// A LIBSVM file, plain or gzip. Oracle: accepted examples are whole, their
// features ascending and finite.
#include "worker/data/files/example_files.h"

#include <cmath>

#include "tests/fuzz/fuzz_input.h"
#include "tests/fuzz/packed_example.h"
#include "tests/unit/worker/data/read_examples.h"

namespace paramo {
namespace {

absl::Status Check(const Example& example, const Position&) {
  PARAMO_CHECK(!example.label.empty());
  const auto& features = example.features;
  for (size_t i = 0; i < features.size(); ++i) {
    PARAMO_CHECK(std::isfinite(features[i].value));
    PARAMO_CHECK(i == 0 || features[i - 1].key < features[i].key);
  }
  fuzz::CheckPacking(FeaturePacker(ExampleFormat()), example);
  return absl::OkStatus();
}

}  // namespace
}  // namespace paramo

PARAMO_FUZZ_TARGET(libsvm, const uint8_t* data, size_t size) {
  using namespace paramo;
  SetLog(LogLevel::kError, "fuzz");
  const fuzz::MemoryFile file(
      absl::string_view(reinterpret_cast<const char*>(data), size));
  ExampleFormat format;
  format.max_bad_rows.rows = size % 2;
  const auto skip = [](const BadRow& row, const Position&) {
    PARAMO_CHECK(!row.problem.empty());
    return absl::OkStatus();
  };
  const auto status = ReadExamples(file.path(), format, OneByOne(Check, skip));
  PARAMO_CHECK(status.ok() || absl::IsInvalidArgument(status) ||
               absl::IsDataLoss(status) || absl::IsResourceExhausted(status));
  return 0;
}
