// A text file line by line, decompressed if necessary, or a range of a plain
// one; tells how far it is, and where an error lies.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/base/limits.h"
#include "common/features/example.h"
#include "common/text/unicode.h"
#include "worker/data/files/byte_source.h"
#include "worker/data/files/input_file.h"

namespace paramo {

// Logs a line with the rate every two seconds, and one at the end of a file
// that took longer. Threads: one, but others may call path, ends_early,
// Describe and ErrorAt meanwhile.
class LineReader final : public Position {
 public:
  struct Range {
    uint64_t begin = 0;
    uint64_t end = 0;
    bool probe = false;  // only the first lines are wanted, so reads are small
  };

  // Errors: those of ByteSource and InputFile; INVALID_ARGUMENT for a file of
  //         another format, or with lines that end in CR alone.
  static absl::StatusOr<LineReader> Open(const std::string& path,
                                         uint64_t bytes_max = kDatasetBytesMax);
  static absl::StatusOr<LineReader> Open(std::unique_ptr<ByteSource> source,
                                         uint64_t bytes_max);
  // Probes the first lines of `source`, which is borrowed and not compressed.
  static absl::StatusOr<LineReader> OpenStart(ByteSource& source);

  // Borrows `source`, which OpenStart has accepted.
  LineReader(ByteSource& source, Range range);

  // Opens the lines behind a range that ends_early. Threads: any.
  LineReader OpenRest() const {
    return {*source_, {range_.end, source_->size(), /*probe=*/true}};
  }

  // The next line, without its line break; false at the end. `line` is valid
  // until the next call.
  // Errors: DATA_LOSS           the file is damaged or cut off
  //         RESOURCE_EXHAUSTED  a line above kDataLineBytesMax, or more than
  //                             `bytes_max` in all
  absl::StatusOr<bool> Next(absl::string_view& line);

  // Whether the next line is incomplete, and the pipe stays empty for
  // `patience`. Errors: as for Next.
  absl::StatusOr<bool> IsPaused(absl::Duration patience);
  bool is_pipe() const { return source_->is_pipe(); }

  // The number of the line read last, from 1 at the start of the range.
  size_t line() const override { return line_; }
  const std::string& path() const override { return source_->path(); }
  // Of the next line, in decompressed bytes.
  uint64_t offset() const { return filled_ - (end_ - begin_); }
  bool ends_early() const { return range_.end < source_->size(); }
  uint64_t bytes_read() const { return source_->bytes_read(); }
  // Estimates the fraction that Next has returned. It is 0 for a pipe.
  double progress() const;

  // Names a line without reading what precedes the range: "line 7".
  std::string Describe(size_t line) const;

  // INVALID_ARGUMENT "file:line:column: problem" about the line read last.
  // `column` counts bytes from 1.
  absl::Status Error(size_t column, absl::string_view problem) const;
  absl::Status Error(absl::string_view problem) const override;  // no column
  absl::Status ErrorAt(size_t line, absl::string_view problem,
                       size_t column = 0) const;

 private:
  absl::Status CheckFormat();
  absl::Status Fill();
  std::string Locate(size_t line) const;

  ByteSource* source_;
  std::unique_ptr<InputFile> file_;  // owns source_; null for a range
  Range range_;
  uint64_t bytes_max_ = UINT64_MAX;
  std::string hint_;  // appended to errors
  std::vector<char> buffer_;
  size_t begin_ = 0;  // of what is not yet handed out
  size_t end_ = 0;
  uint64_t filled_;  // the offset that corresponds to end_
  size_t line_ = 0;
  bool at_end_ = false;  // of the file; the buffer may hold more
};

}  // namespace paramo
