// A CSV file, plain or compressed; its size selects the settings. Oracles: an
// accepted row has a label, finite numbers and its category; blocks that are
// all accepted hold the rows of the whole file; a canonical value is UTF-8;
// the size of the pieces changes neither the rows nor the error.
#include <algorithm>
#include <cmath>

#include "common/base/status.h"
#include "common/text/feature_key.h"
#include "common/text/unicode.h"
#include "tests/fuzz/fuzz_input.h"
#include "tests/fuzz/packed_example.h"
#include "worker/data/cell_text.h"
#include "worker/data/files/example_files.h"

namespace paramo {
namespace {

void CheckCell(absl::string_view cell) {
  const std::string canonical = CanonicalValue(cell);
  PARAMO_CHECK(IsUtf8(canonical) && IsUtf8(Quoted(cell)));
  PARAMO_CHECK(CategoryKey(0, cell) == CategoryKey(0, canonical, 1));
}

// Returns the keys of all examples, with a 0 after each example, and the cause
// of each bad row.
absl::StatusOr<std::vector<uint64_t>> ReadKeys(const std::string& path,
                                               const ExampleFormat& format,
                                               uint64_t block_bytes,
                                               size_t piece_bytes) {
  const FeaturePacker packer(format);
  std::vector<uint64_t> keys;
  const auto add = [&](const Example& example, const Position&) {
    PARAMO_CHECK(example.label.empty() != format.needs_label);
    PARAMO_CHECK(std::isfinite(example.weight) && example.weight >= 0);
    PARAMO_CHECK(format.categorical.empty() ||
                 example.features.back().field == 1);
    for (const Feature& feature : example.features) {
      PARAMO_CHECK(std::isfinite(feature.value) && feature.field < 2);
      keys.push_back(feature.key);
    }
    keys.push_back(0);
    fuzz::CheckPacking(packer, example);
    CheckCell(example.cells.back());
    return absl::OkStatus();
  };
  PARAMO_ASSIGN_OR_RETURN(const auto blocks,
                          ListDataBlocks(path, format, block_bytes));
  PieceSink sink = OneByOne(add, [&](const BadRow& row, const Position&) {
    keys.push_back(1 + static_cast<uint64_t>(row.cause));
    return absl::OkStatus();
  });
  sink.text_bytes = piece_bytes;
  for (const DataBlock& block : blocks) {
    PARAMO_RETURN_IF_ERROR(ReadBlock(block, format, sink).status());
  }
  return keys;
}

}  // namespace
}  // namespace paramo

PARAMO_FUZZ_TARGET(csv, const uint8_t* data, size_t size) {
  paramo::SetLog(paramo::LogLevel::kError, "fuzz");
  const absl::string_view text(reinterpret_cast<const char*>(data), size);
  paramo::CheckCell(text.substr(0, std::min<size_t>(text.find('\n'), 48)));
  const paramo::fuzz::MemoryFile file(text);
  paramo::ExampleFormat format;
  format.numeric = {"x"};
  (size % 2 == 0 ? format.categorical : format.multi_valued) = {"c"};
  format.decimal_comma = size % 3 == 0;
  if (size % 5 == 0) format.columns = {"label", "x", "c"};
  if (size % 7 < 2) format.escape = '\\';
  if (size % 7 == 1 || size % 7 == 2) format.quote = 0;
  if (size % 11 < 2) format.weight = "x";
  if (size % 17 < 4) format.group = "c";
  format.needs_label = size % 13 > 2;
  if (size % 19 < 9) format.max_bad_rows.percent = 100;
  if (size % 23 < 8) format.dates["x"] = paramo::DateOrder::kMonthFirst;
  if (size % 29 < 20) format.reading_version = paramo::kReadingVersion;
  format.stated.quote = size % 31 < 8;
  const auto whole = paramo::ReadKeys(file.path(), format, UINT64_MAX, 1 << 20);
  PARAMO_CHECK(whole == paramo::ReadKeys(file.path(), format, UINT64_MAX,
                                         1 + size / 16));
  const auto parts =
      paramo::ReadKeys(file.path(), format, 1 + size / 4, 1 << 20);
  for (const absl::Status& status : {whole.status(), parts.status()}) {
    paramo::WithoutCells(status).IgnoreError();
    PARAMO_CHECK(status.ok() || absl::IsInvalidArgument(status) ||
                 absl::IsDataLoss(status) || absl::IsResourceExhausted(status));
  }
  if (parts.ok()) PARAMO_CHECK(whole.ok() && *whole == *parts);
  return 0;
}
