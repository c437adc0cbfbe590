// Sequential reads of a plain, gzip, bzip2, xz or zstd file.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/files/byte_source.h"

struct archive;
struct z_stream_s;
struct ZSTD_DCtx_s;

namespace paramo {

// The contents determine the compression, so pipes work too. zlib decodes gzip
// and verifies its checksum, and libzstd accepts the windows of `zstd --long`.
// libarchive, which does neither, decodes the other formats.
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

  // Whether this is an uncompressed pipe that stays empty for `patience`.
  bool IsPaused(absl::Duration patience) const;

  ByteSource& source() const { return *source_; }
  // How many bytes of the source have been decoded.
  uint64_t consumed_bytes() const;

 private:
  explicit InputFile(std::unique_ptr<ByteSource> source);
  absl::Status ReadStart();
  absl::Status ReadStored();
  absl::StatusOr<std::span<char>> NextBlock();
  absl::StatusOr<std::span<char>> NextZstdBlock();
  absl::Status Damaged(const char* detail) const;
  absl::Status Failure() const;

  const std::unique_ptr<ByteSource> source_;
  absl::Status source_status_;
  bool is_plain_pipe_ = false;  // bypasses libarchive, which reads ahead
  std::vector<char> stored_;
  std::span<char> unread_;            // of stored_
  std::unique_ptr<z_stream_s> gzip_;  // null for other files
  bool in_gzip_member_ = false;
  std::unique_ptr<ZSTD_DCtx_s, size_t (*)(ZSTD_DCtx_s*)> zstd_;  // or null
  bool in_zstd_frame_ = false;
  std::vector<char> inflated_;
  std::unique_ptr<archive, int (*)(archive*)> archive_;  // null for no data
};

}  // namespace paramo
