// Sequential reads of a plain, gzip, bzip2, xz or zstd file.
#pragma once

#include <cstdint>
#include <memory>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/byte_source.h"

struct archive;
struct z_stream_s;

namespace paramo {

// The contents determine the compression, so pipes work too. zlib decodes gzip
// and verifies its checksum; libarchive decodes the other formats.
// Threads: one at a time.
class InputFile {
 public:
  // Errors: those of `source`; DATA_LOSS for a damaged file.
  static absl::StatusOr<std::unique_ptr<InputFile>> Open(
      std::unique_ptr<ByteSource> source);
  ~InputFile();

  // Reads up to `bytes` into `out`, and returns 0 at the end of the file.
  // Errors: DATA_LOSS for a damaged or truncated file.
  absl::StatusOr<size_t> ReadSome(size_t bytes, char* out);

  ByteSource& source() const { return *source_; }

 private:
  explicit InputFile(std::unique_ptr<ByteSource> source);
  absl::Status ReadStored();
  absl::StatusOr<absl::Span<char>> NextBlock();
  absl::Status Damaged(const char* detail) const;
  absl::Status Failure() const;

  const std::unique_ptr<ByteSource> source_;
  absl::Status source_status_;
  std::vector<char> stored_;
  absl::Span<char> unread_;           // of stored_
  std::unique_ptr<z_stream_s> gzip_;  // null for other files
  bool in_gzip_member_ = false;
  std::vector<char> inflated_;
  std::unique_ptr<archive, int (*)(archive*)> archive_;  // null for no data
};

}  // namespace paramo
