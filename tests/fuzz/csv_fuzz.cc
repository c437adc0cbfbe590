// A CSV file, plain or compressed. Oracle: an accepted row has a label, its
// category and at most one finite number.
#include <cmath>

#include "tests/fuzz/fuzz_input.h"
#include "worker/data/example_files.h"

namespace paramo {
namespace {

absl::Status Check(const Example& example, const Position&) {
  const auto& features = example.features;
  PARAMO_CHECK(!example.label.empty());
  PARAMO_CHECK(features.size() == 1 || features.size() == 2);
  PARAMO_CHECK(std::isfinite(features.front().value));
  PARAMO_CHECK(features.back().field == 1);
  return absl::OkStatus();
}

}  // namespace
}  // namespace paramo

extern "C" int LLVMFuzzerTestOneInput(const uint8_t* data, size_t size) {
  paramo::SetLog(paramo::LogLevel::kError, "fuzz");
  const paramo::fuzz::MemoryFile file(
      absl::string_view(reinterpret_cast<const char*>(data), size));
  paramo::ExampleFormat format;
  format.numeric = {"x"};
  format.categorical = {"c"};
  format.decimal_comma = size % 3 == 0;
  if (size % 5 == 0) format.columns = {"label", "x", "c"};
  const auto status = ReadExamples(file.path(), format, paramo::Check);
  PARAMO_CHECK(status.ok() || absl::IsInvalidArgument(status) ||
               absl::IsDataLoss(status) || absl::IsResourceExhausted(status));
  return 0;
}
