// Fetches the blocks of files in S3 before a reader needs them.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "worker/data/files/example_files.h"
#include "worker/data/files/file_range.h"

namespace paramo {

// Returns the requests that read `chunks` of a file, in the order of the file.
// They include the short gaps between chunks. `first` is read before the
// chunks, and may be empty.
std::vector<FileRange> PlanRequests(std::vector<FileRange> chunks,
                                    FileRange first = {});

// While it lives, requests run ahead of a caller that reads `blocks` in order.
// Local files are not affected.
// Cost: S3Reader::kWindowBytesMax for each bucket of the training data, and
//       again for the test data.
class BlockPrefetch {
 public:
  explicit BlockPrefetch(std::span<const DataBlock* const> blocks);
  explicit BlockPrefetch(const std::vector<DataBlock>& blocks);
  BlockPrefetch(const BlockPrefetch&) = delete;
  BlockPrefetch& operator=(const BlockPrefetch&) = delete;
  ~BlockPrefetch();

 private:
  std::vector<std::shared_ptr<S3Reader>> readers_;  // shared with the blocks
};

}  // namespace paramo
