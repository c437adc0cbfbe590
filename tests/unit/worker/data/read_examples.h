// Reads whole data files, for tests and fuzz targets.
#pragma once

#include <cstdint>
#include <string>

#include "common/base/status.h"
#include "worker/data/files/example_files.h"

namespace paramo {

// Passes every example of the files that match `pattern` to `sink`.
inline absl::Status ReadExamples(const std::string& pattern,
                                 const ExampleFormat& format,
                                 const PieceSink& sink) {
  PARAMO_ASSIGN_OR_RETURN(const auto blocks,
                          ListDataBlocks(pattern, format, UINT64_MAX));
  for (const DataBlock& block : blocks) {
    PARAMO_RETURN_IF_ERROR(ReadBlock(block, format, sink).status());
  }
  return absl::OkStatus();
}

}  // namespace paramo
