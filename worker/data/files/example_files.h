// Streams the examples of a file, a folder or a glob.
#pragma once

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

class ParquetFile;
class S3Reader;
class TextExamples;

// Returns the paths of FindDataFiles (byte_source.h).
absl::StatusOr<std::vector<std::string>> ListDataFiles(
    const std::string& pattern);

// Returns format.columns, or else the header of the first file that has one.
// With format.absent_is_missing, returns the columns of all files.
// Of the format's columns, only the label has to exist.
// Errors: as for ListDataBlocks; INVALID_ARGUMENT for a pipe.
absl::StatusOr<std::vector<std::string>> ReadColumnNames(
    const std::string& pattern, const ExampleFormat& format);

// With format.absent_is_missing, warns of feature columns that no file has.
void WarnOfAbsentColumns(const std::string& pattern, ExampleFormat format);

// A part of a file that can be read alone.
struct DataBlock {
  std::string path;
  uint64_t file_bytes = 0;
  uint64_t begin = 0;  // a byte offset, or a row group of a Parquet file
  uint64_t end = 0;    // exclusive
  uint64_t bytes = 0;  // about the bytes that reading it takes
  // The blocks of a file share its connection and its parsed header.
  std::shared_ptr<S3Reader> s3 = {};
  std::shared_ptr<TextExamples> text = {};
  std::shared_ptr<const ParquetFile> parquet = {};  // if it has several
  bool is_test = false;                             // from ListTestBlocks
  std::vector<FileRange> requests = {};  // that read it, if it is in S3
};

// Divides the files of `pattern` into blocks of about `target_bytes`, in the
// order of their examples. A compressed file or a pipe is one block.
// Errors: those of ListDataFiles; those of ReadBlock for a file's header.
absl::StatusOr<std::vector<DataBlock>> ListDataBlocks(
    const std::string& pattern, const ExampleFormat& format,
    uint64_t target_bytes);

absl::StatusOr<std::vector<DataBlock>> DivideIntoBlocks(
    const std::vector<DataFile>& files, const ExampleFormat& format,
    uint64_t target_bytes);

// Makes one block of each Parquet file, without opening any. Only the worker
// that reads a block then fetches the file's footer.
std::vector<DataBlock> ListWholeParquetFiles(
    const std::vector<DataFile>& files);

// As ListDataBlocks for test data, which may be Parquet or text whatever
// `format` says, and may lack the weight column. An empty `pattern` has no
// blocks.
absl::StatusOr<std::vector<DataBlock>> ListTestBlocks(
    const std::string& pattern, ExampleFormat format, uint64_t target_bytes);

// Compares the format's columns with the header of the first block, unless that
// is a pipe. Listing has done so for Parquet. Errors: as for ReadBlock.
absl::Status CheckFirstHeader(const std::vector<DataBlock>& blocks,
                              const ExampleFormat& format);

struct BlockRead {
  // The rows that were read span [first, last), in the unit of DataBlock.
  // Each `first` equals the `last` of the block before it.
  uint64_t first = 0;
  uint64_t last = 0;
  uint64_t bytes_read = 0;
  ColumnProfiles types = {};  // the traits that a Parquet file declares
  uint64_t lines = 0;         // of text; 0 for Parquet
  ColumnSeparators separators = {};
  // The reason to refuse these rows, if only all of them together show that
  // they are misread.
  absl::Status misread = {};
};

// Passes the examples of `block` to `sink`; there may be none. `format` is the
// one that listed the block. Threads: any.
// Errors: those of LineReader, the format's reader and `sink`;
//         FAILED_PRECONDITION if the file's size changed.
absl::StatusOr<BlockRead> ReadBlock(const DataBlock& block,
                                    const ExampleFormat& format,
                                    const PieceSink& sink);

}  // namespace paramo
