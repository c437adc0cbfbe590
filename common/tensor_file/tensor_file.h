// Reads safetensors, .npz and .npy files. The contents determine the format.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "common/tensor_file/array_reader.h"

struct zip;

namespace paramo {

// Messages do not name the file. Threads: one at a time.
class TensorFile {
 public:
  // Reads the headers and checks them against the size of the file.
  // Errors: INVALID_ARGUMENT  another format, or not a regular file
  //         DATA_LOSS         truncated or malformed
  //         those of the file system
  static absl::StatusOr<TensorFile> Open(const std::string& path);

  // The array of an .npy file is named "values".
  const std::vector<ArrayHeader>& arrays() const { return arrays_; }
  // The storage of the table that the file was exported from, or "" if the
  // file does not name one.
  std::string storage() const;
  const TensorMetadata& metadata() const { return metadata_; }
  // Returns null if there is no such array.
  const ArrayHeader* Find(absl::string_view name) const;

  // Starts reading one of arrays(). The reader must not outlive this object.
  // It verifies the CRC of an archive member when it reads the last element.
  // Errors: INVALID_ARGUMENT for an unsupported element type; DATA_LOSS.
  absl::StatusOr<ArrayReader> Read(const ArrayHeader& array) const;

 private:
  explicit TensorFile(std::string path);
  absl::Status OpenArchive();
  absl::Status OpenSafetensors(uint64_t file_bytes);

  std::string path_;
  std::unique_ptr<zip, void (*)(zip*)> archive_;  // .npz only
  std::vector<ArrayHeader> arrays_;
  TensorMetadata metadata_;
};

}  // namespace paramo
