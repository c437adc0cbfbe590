// Divides the files of a job among its workers, without reading examples.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/files/example_files.h"
#include "worker/data/labelled_data.h"

namespace paramo {

// A function of the files' sizes and the number of workers. Every share has
// about the same bytes, taken from all parts of the data.
struct ShareLayout {
  std::vector<DataBlock> blocks;  // in file order; those of test_file last
  size_t train_blocks = 0;
  std::vector<std::vector<size_t>> shares;  // ascending indices into `blocks`
  uint64_t fingerprint = 0;
  std::string description;  // "3 files of 1234 bytes"
};

// Returns nothing if every worker should read all data: there is one worker,
// less than 1 MiB, or too few blocks, which is logged.
// Errors: those of ListDataBlocks.
absl::StatusOr<std::optional<ShareLayout>> DivideIntoShares(
    const DataPaths& paths, const ExampleFormat& format, size_t workers);

}  // namespace paramo
