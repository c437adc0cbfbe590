// Damage to a server's data directory (docs/formats/data_dir.md).
#pragma once

#include <sys/types.h>

#include <array>
#include <filesystem>
#include <optional>
#include <string>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "client/cli/local/process.h"
#include "common/base/random.h"

namespace paramo::chaos {

inline constexpr std::array<const char*, 3> kDataFolders = {"log", "rows",
                                                            "meta"};

enum class Part {
  kAllSegments,
  kNewestSegment,
  kOldestSegment,
  kLogFolder,
  kRowsFolder,
  kRowFile,
  kMetaFolder,
  kIdentity,
  kMark,
};
inline constexpr int kPartCount = static_cast<int>(Part::kMark) + 1;

// Whether a server always needs the part, and so must report its loss.
bool IsAlwaysNeeded(Part part);

enum class Loss { kDeleted, kEmptied };

// Deletes or empties `part`. An emptied folder has no entries. Returns what was
// done, such as "deleted rows/000012.sst", or "" if there is no such file.
absl::StatusOr<std::string> LosePart(const std::filesystem::path& data_dir,
                                     Part part, Loss loss, BitGen& random);

// Makes `to` a copy of the folder `from`.
absl::Status ReplaceFolder(const std::filesystem::path& from,
                           const std::filesystem::path& to);

// Deletes the folders that the server has moved aside, as an operator would.
void RemoveDamagedFolders(const std::filesystem::path& data_dir);

// Adds a file that takes all free space, or lets that file grow again.
absl::Status FillDisk(const std::string& directory);
absl::Status EmptyDisk(const std::string& directory);

// One flipped bit in a row file of a running server.
class FlippedBit {
 public:
  // Larger files are chosen more often. Returns nothing if there is no row
  // file, or if the server has just deleted the chosen one.
  static std::optional<FlippedBit> TryFlip(
      const std::filesystem::path& data_dir, BitGen& random);

  const std::string& file_name() const { return file_name_; }
  bool IsFileDeleted() const;
  // Inverts the bit, so that a second call restores the file.
  absl::Status Toggle();

 private:
  FlippedBit(cli::OwnedFd fd, std::string file_name, off_t offset, int bit);

  cli::OwnedFd fd_;
  std::string file_name_;
  off_t offset_;
  int bit_;
};

}  // namespace paramo::chaos
