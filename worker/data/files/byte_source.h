// Data files on a local disk or in S3: finding them and reading their bytes.
#pragma once

#include <atomic>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/base/descriptor.h"

namespace paramo {

class S3Reader;

struct DataFile {
  std::string path;    // local, or s3://BUCKET/KEY
  uint64_t bytes = 0;  // 0 for a pipe
  // Null for a local file. The files of a listing share its connections.
  std::shared_ptr<S3Reader> s3 = {};
};

// Returns the files that a path, folder or glob names (path_pattern.h), sorted
// bytewise. Several patterns, one per line, keep their order. @FILE stands for
// the lines of that file.
// Errors: NOT_FOUND if a pattern has no files; INVALID_ARGUMENT if two name the
//         same file; those of the file system and BlobStore.
absl::StatusOr<std::vector<DataFile>> FindDataFiles(
    const std::string& patterns);

// Returns the files of `patterns` that are not also files of `test_patterns`,
// which may be empty.
// Errors: those of FindDataFiles; INVALID_ARGUMENT if no file remains.
absl::StatusOr<std::vector<DataFile>> FindTrainingFiles(
    const std::string& patterns, const std::string& test_patterns);

// Errors: INVALID_ARGUMENT if a folder or glob of `patterns` reaches into a
//         lake table. Other errors are left to FindDataFiles.
absl::Status CheckNoLakeTable(const std::string& patterns);

// Errors: FAILED_PRECONDITION unless the two sizes are equal.
absl::Status CheckFileSize(const std::string& path, uint64_t listed_bytes,
                           uint64_t found_bytes);

// One open file. Threads: any, unless it is a pipe.
class ByteSource {
 public:
  // `file` comes from FindDataFiles.
  // Errors: FAILED_PRECONDITION if its size has changed since then; those of
  //         the file system.
  static absl::StatusOr<std::unique_ptr<ByteSource>> Open(const DataFile& file);
  // Errors: also those of FindDataFiles; INVALID_ARGUMENT for a folder.
  static absl::StatusOr<std::unique_ptr<ByteSource>> Open(
      const std::string& path);

  // Fills `out` unless the file ends first, and returns the number of bytes.
  // A pipe ignores `offset`, and waits only for the first byte. A read from S3
  // is at most one request of its own (s3_reader.h).
  // Errors: FAILED_PRECONDITION if the size has changed; those of the file
  //         system and BlobStore.
  absl::StatusOr<size_t> Read(uint64_t offset, std::span<char> out);

  // Waits up to `timeout` until a read of this pipe would not block.
  bool AwaitInput(absl::Duration timeout) const;

  bool is_pipe() const { return pipe_; }
  const std::string& path() const { return file_.path; }
  uint64_t size() const { return file_.bytes; }
  bool remote() const { return file_.s3 != nullptr; }
  uint64_t bytes_read() const { return bytes_read_; }

 private:
  explicit ByteSource(DataFile file) : file_(std::move(file)) {}
  absl::StatusOr<size_t> ReadLocal(uint64_t offset, std::span<char> out);
  absl::StatusOr<size_t> ReadRemote(uint64_t offset, std::span<char> out);
  absl::Status CheckSize(uint64_t bytes) const;

  const DataFile file_;
  Descriptor descriptor_;
  bool pipe_ = false;
  std::atomic<uint64_t> bytes_read_ = 0;
};

}  // namespace paramo
