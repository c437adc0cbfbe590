// Streams the examples of a file, a folder or a glob.
#pragma once

#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/example.h"

namespace paramo {

// Returns the files that `pattern` names, sorted bytewise. Folders are searched
// recursively, skipping names that start with `.` or `_`.
// Errors: NOT_FOUND if there are none; those of the file system.
absl::StatusOr<std::vector<std::string>> ListDataFiles(
    const std::string& pattern);

// Passes every example of those files to `sink`.
// Errors: those of ListDataFiles, LineReader, the format's reader and `sink`.
absl::Status ReadExamples(const std::string& pattern,
                          const ExampleFormat& format, const ExampleSink& sink);

// A part of a file that can be read alone.
struct DataBlock {
  std::string path;
  uint64_t file_bytes = 0;
  uint64_t begin = 0;  // a byte offset, or a row group of a Parquet file
  uint64_t end = 0;    // exclusive
  uint64_t bytes = 0;  // about the bytes that reading it takes
};

// Divides the files of `pattern` into blocks of about `target_bytes`, in the
// order of their examples. A compressed file or a pipe is one block.
// Errors: those of ListDataFiles.
absl::StatusOr<std::vector<DataBlock>> ListDataBlocks(
    const std::string& pattern, const ExampleFormat& format,
    uint64_t target_bytes);

struct BlockRead {
  // The rows that were read span [first, last), in the unit of DataBlock. A
  // quoted line break can hide the start of a row, so the blocks of a file
  // are right only if each `first` equals the `last` before it.
  uint64_t first = 0;
  uint64_t last = 0;
  uint64_t bytes_read = 0;
};

// Passes the examples that start in `block` to `sink`.
// Errors: as for ReadExamples; FAILED_PRECONDITION if the file's size changed.
absl::StatusOr<BlockRead> ReadBlock(const DataBlock& block,
                                    const ExampleFormat& format,
                                    const ExampleSink& sink);

}  // namespace paramo
