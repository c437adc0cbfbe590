#include "common/rocks/file_format.h"

#include <rocksdb/db.h>
#include <rocksdb/sst_file_reader.h>
#include <rocksdb/version.h>

#include <exception>
#include <filesystem>
#include <fstream>
#include <optional>
#include <utility>
#include <vector>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/hash/hash128.h"

namespace paramo {
namespace {

// The end of a table file. Formats before 6 have no `checksum` and no `salt`.
struct [[gnu::packed]] TableFooter {
  uint8_t checksum_type;
  uint32_t extended_magic;
  uint32_t checksum;
  uint32_t salt;
  uint8_t unused[28];
  uint32_t format;
  uint64_t magic;
};
static_assert(sizeof(TableFooter) == 53);

// RocksDB's XXH3 checksum treats the last byte separately, and depends on the
// position in the file.
bool HasValidChecksum(TableFooter footer, uint64_t offset) {
  constexpr uint64_t kLastByteFactor = 0x6b9083d9;
  const uint32_t stored = footer.checksum;
  footer.checksum = 0;
  const uint64_t hash = HashBytes64(&footer, sizeof(footer) - 1) ^
                        ((footer.magic >> 56) * kLastByteFactor);
  const uint64_t position = footer.salt ^ (offset + (offset >> 32));
  return stored == static_cast<uint32_t>(hash + position);
}

// Returns nullopt if the footer is unreadable or fails its checksum.
std::optional<uint32_t> ReadTableFormat(const std::string& path) {
  constexpr uint32_t kFirstFormatWithChecksum = 6;
  TableFooter footer = {};
  std::ifstream file(path, std::ios::binary);
  file.seekg(-std::streamoff{sizeof(footer)}, std::ios::end);
  const auto offset = static_cast<uint64_t>(file.tellg());
  file.read(reinterpret_cast<char*>(&footer), sizeof(footer));
  const uint32_t format = footer.format;
  const bool is_intact =
      format < kFirstFormatWithChecksum || HasValidChecksum(footer, offset);
  return file && is_intact ? std::optional(format) : std::nullopt;
}

// Returns whether `read` meets a format that RocksDB does not know. Mostly only
// the message shows that.
bool MeetsUnknownFormat(const auto& read) {
  try {
    const rocksdb::Status status = read();
    const std::string text = status.ToString();
    return absl::StrContains(text, "unsupported format_version") ||
           absl::StrContains(text, "future feature not supported") ||
           absl::StrContains(text, "VersionEdit: unknown tag") ||
           absl::StrContains(text, "custom field not supported");
  } catch (const std::exception&) {
    return false;  // RocksDB can throw on malformed files
  }
}

absl::Status UnknownFormatError(absl::string_view found,
                                absl::string_view remedy) {
  return absl::FailedPreconditionError(absl::StrCat(
      found, ", which this build's RocksDB ",
      rocksdb::GetRocksVersionAsString(),
      " cannot read. This is not damage, and no file was changed; ", remedy,
      " (docs/operate/upgrading.md#changing-the-package)"));
}

bool NeedsConversion(rocksdb::DB& db, rocksdb::ColumnFamilyHandle& family) {
  std::vector<rocksdb::LiveFileMetaData> files;
  db.GetLiveFilesMetaData(&files);
  for (const rocksdb::LiveFileMetaData& file : files) {
    if (file.column_family_name != family.GetName()) continue;
    const auto format = ReadTableFormat(file.db_path + file.name);
    if (format && format != kRocksTableFormat) return true;
  }
  return false;
}

}  // namespace

absl::Status CheckRocksFormat(const std::string& dir) {
  const rocksdb::Options options;
  // RocksDB decodes only those records of the MANIFEST that pass their CRC.
  if (MeetsUnknownFormat([&] {
        std::vector<std::string> names;
        return rocksdb::DB::ListColumnFamilies(options, dir, &names);
      })) {
    return UnknownFormatError(
        absl::StrCat("the MANIFEST in ", dir, " has a later format"),
        "use the package of Paramo that wrote it");
  }
  std::error_code error;
  for (std::filesystem::directory_iterator file(dir, error), end;
       !error && file != end; file.increment(error)) {
    if (file->path().extension() != ".sst") continue;
    const std::string path = file->path();
    const uint32_t format = ReadTableFormat(path).value_or(0);
    const auto open = [&] {
      return rocksdb::SstFileReader(options).Open(path);
    };
    if (format > kRocksTableFormat && MeetsUnknownFormat(open)) {
      return UnknownFormatError(
          absl::StrCat(path, " has table format ", format),
          "start and stop this release once from the kind of package that "
          "wrote the directory, such as the wheel, to convert the files");
    }
  }
  return absl::OkStatus();
}

void ConvertRocksFormat(rocksdb::DB& db, rocksdb::ColumnFamilyHandle& family) {
  if (!NeedsConversion(db, family)) return;
  rocksdb::CompactRangeOptions all;
  all.bottommost_level_compaction = rocksdb::BottommostLevelCompaction::kForce;
  // Some releases of RocksDB only move a file to another level the first time.
  rocksdb::Status status = db.CompactRange(all, &family, nullptr, nullptr);
  if (status.ok() && NeedsConversion(db, family)) {
    status = db.CompactRange(all, &family, nullptr, nullptr);
  }
  if (status.ok()) {
    LogInfo("converted %s to table format %d", db.GetName(), kRocksTableFormat);
  } else {
    LogWarning("cannot convert %s to table format %d until the next start: %s",
               db.GetName(), kRocksTableFormat, status.ToString());
  }
}

}  // namespace paramo
