// Sequential reads of a plain, gzip, bzip2, xz or zstd file.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/gzip_file.h"

struct archive;

namespace paramo {

// The contents determine the compression, so pipes work too. zlib decodes gzip
// and verifies its checksum; libarchive decodes the other formats.
// Threads: one at a time.
class InputFile {
 public:
  // Errors: those of the file system; DATA_LOSS for a damaged file.
  static absl::StatusOr<std::unique_ptr<InputFile>> Open(
      const std::string& path);

  // Reads up to `bytes` into `out`, and returns 0 at the end of the file.
  // Errors: DATA_LOSS for a damaged or truncated file.
  absl::StatusOr<size_t> ReadSome(size_t bytes, char* out);

  uint64_t offset() const { return offset_; }  // in decompressed bytes
  const std::string& path() const { return source_.path(); }

 private:
  explicit InputFile(GzipFile source);
  absl::Status Failure() const;

  GzipFile source_;
  absl::Status source_status_;
  std::vector<char> block_;
  std::unique_ptr<archive, int (*)(archive*)> archive_;  // null for no data
  uint64_t offset_ = 0;
};

}  // namespace paramo
