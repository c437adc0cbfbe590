// Reads examples from Parquet files, with the same keys and values that the
// same table gives as CSV (docs/train/data.md).
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/features/column_profile.h"
#include "worker/data/example_piece.h"
#include "worker/data/files/byte_source.h"
#include "worker/data/files/file_range.h"
#include "worker/data/formats/other_separators.h"

namespace paramo {

class ParquetFooter;

// The metadata of one file, which is not kept open. Threads: any.
class ParquetFile {
 public:
  // Errors: FAILED_PRECONDITION without the Parquet module; INVALID_ARGUMENT
  //         for another format; DATA_LOSS; those of ByteSource.
  static absl::StatusOr<ParquetFile> Open(const DataFile& file);

  // The file's columns, then one for each folder NAME=VALUE in its path.
  const std::vector<std::string>& columns() const { return columns_; }

  uint64_t groups() const;

  // Returns the bytes that Read takes for each row group.
  // Errors: INVALID_ARGUMENT if a column is missing or has an unsuitable type.
  absl::StatusOr<std::vector<uint64_t>> GroupBytes(
      const ExampleFormat& format) const;

  // Returns what Read takes of the row groups [begin, end), which exist.
  // Errors: as for GroupBytes.
  absl::StatusOr<std::vector<FileRange>> ListChunks(const ExampleFormat& format,
                                                    uint64_t begin,
                                                    uint64_t end) const;
  // Covers what Open has read.
  FileRange tail() const { return {file_.bytes - tail_bytes_, file_.bytes}; }

  // Returns the traits that follow from the types of the feature columns.
  ColumnProfiles DescribeTypes(const ExampleFormat& format) const;

  // Passes the examples of the row groups [begin, end) to `sink`, and returns
  // the number of bytes read. `end` may exceed the number of groups. Adds the
  // text cells of the multi-valued columns to `separators`.
  // Errors: also INVALID_ARGUMENT for a bad value; DATA_LOSS; those of
  //         ByteSource and `sink`.
  absl::StatusOr<uint64_t> Read(const ExampleFormat& format, uint64_t begin,
                                uint64_t end, const PieceSink& sink,
                                ColumnSeparators& separators) const;

 private:
  class RowBuilder;

  DataFile file_;
  uint64_t tail_bytes_ = 0;
  std::shared_ptr<const ParquetFooter> footer_;  // shared by copies
  std::vector<std::string> columns_;
  std::vector<std::string> partition_values_;  // of the last columns
};

}  // namespace paramo
