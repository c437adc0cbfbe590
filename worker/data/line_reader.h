// A text file line by line, decompressed if necessary; tells how far it is,
// and where an error lies.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/base/limits.h"
#include "common/clock/clock.h"
#include "worker/data/example.h"
#include "worker/data/input_file.h"

namespace paramo {

// Logs a line with the rate every two seconds, and one at the end of a file
// that took longer. Threads: one.
class LineReader final : public Position {
 public:
  // Errors: NOT_FOUND, PERMISSION_DENIED, ... as the system says.
  static absl::StatusOr<LineReader> Open(const std::string& path,
                                         uint64_t bytes_max = kDatasetBytesMax);

  // The next line, without its line break; false at the end. `line` is valid
  // until the next call.
  // Errors: DATA_LOSS           the file is damaged or cut off
  //         RESOURCE_EXHAUSTED  a line above kDataLineBytesMax, or more than
  //                             `bytes_max` in all
  absl::StatusOr<bool> Next(absl::string_view& line);

  size_t line() const override {
    return line_;
  }  // of the last one read, from 1
  const std::string& path() const override { return file_->path(); }

  // INVALID_ARGUMENT "file:line:column: problem" about the line read last.
  // `column` counts bytes from 1.
  absl::Status Error(size_t column, absl::string_view problem) const;
  absl::Status Error(absl::string_view problem) const override;  // no column

 private:
  LineReader(std::unique_ptr<InputFile> file, uint64_t bytes_max);
  absl::Status DetectEncoding();
  absl::Status Fill();
  void TellProgress(bool at_end);

  std::unique_ptr<InputFile> file_;
  uint64_t bytes_max_;
  char line_end_ = '\n';
  std::vector<char> buffer_;
  size_t begin_ = 0;  // of what is not yet handed out
  size_t end_ = 0;
  size_t line_ = 0;
  bool at_end_ = false;  // of the file; the buffer may hold more
  SteadyClock clock_;
  absl::Duration start_;
  absl::Duration told_;
};

// Shortens, escapes and quotes text from a file for a message.
std::string Quoted(absl::string_view text);

}  // namespace paramo
