// A Parquet file. Oracle: examples are well formed, an error names the file,
// and reading by row groups gives as many examples as reading the whole file.
#include <cmath>

#include "absl/strings/match.h"
#include "tests/fuzz/fuzz_input.h"
#include "tests/unit/worker/data/read_examples.h"
#include "worker/data/files/example_files.h"

PARAMO_FUZZ_TARGET(parquet, const uint8_t* data, size_t size) {
  using namespace paramo;
  const fuzz::MemoryFile file({reinterpret_cast<const char*>(data), size});
  ExampleFormat format;
  format.parquet = true;
  format.reading_version = kReadingVersion;
  format.numeric = {"price"};
  format.categorical = {"user", "time"};
  format.multi_valued = {"tags"};
  size_t examples = 0;
  const auto sink = [&](const Example& example, const Position&) {
    PARAMO_CHECK(!example.label.empty() && example.features.size() >= 2);
    for (const Feature& feature : example.features) {
      PARAMO_CHECK(std::isfinite(feature.value) && feature.field < 4);
    }
    ++examples;
    return absl::OkStatus();
  };
  const absl::Status status = ReadExamples(file.path(), format, OneByOne(sink));
  if (!status.ok()) {
    PARAMO_CHECK(absl::StartsWith(status.message(), file.path()));
    return 0;
  }
  const size_t whole = std::exchange(examples, 0);
  const auto blocks = ListDataBlocks(file.path(), format, /*target_bytes=*/1);
  PARAMO_CHECK(blocks.ok());
  for (const DataBlock& block : *blocks) {
    PARAMO_CHECK(ReadBlock(block, format, OneByOne(sink)).ok());
  }
  PARAMO_CHECK(examples == whole);
  return 0;
}
