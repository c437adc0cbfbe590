#include "common/rocks/common_options.h"

#include <rocksdb/env.h>
#include <rocksdb/file_system.h>
#include <rocksdb/options.h>
#include <rocksdb/table.h>

#include <filesystem>
#include <fstream>
#include <memory>
#include <optional>
#include <string>

#include "absl/strings/numbers.h"
#include "absl/strings/strip.h"
#include "common/rocks/file_format.h"
#include "common/rocks/logger.h"

namespace paramo {
namespace {

namespace fs = std::filesystem;

std::optional<uint64_t> ManifestNumber(const fs::path& path) {
  const std::string name = path.filename();
  absl::string_view digits = name;
  uint64_t number = 0;
  if (absl::ConsumePrefix(&digits, "MANIFEST-") &&
      absl::SimpleAtoi(digits, &number)) {
    return number;
  }
  return std::nullopt;
}

std::optional<uint64_t> ReadCurrentManifest(const fs::path& dir) {
  std::string name;
  std::ifstream(dir / "CURRENT") >> name;
  return ManifestNumber(name);
}

// RocksDB before 9.5 takes a new MANIFEST for the current one even if writing
// it failed (its pull request 12865). Its next scan for obsolete files then
// deletes the real one, and each failed attempt leaves a file. The guard works
// below RocksDB because background compactions also write the MANIFEST.
class ManifestGuard final : public rocksdb::FileSystemWrapper {
 public:
  ManifestGuard() : FileSystemWrapper(rocksdb::FileSystem::Default()) {}

  const char* Name() const override { return "ManifestGuard"; }

  // A later scan deletes a MANIFEST that is kept here, once it is obsolete.
  rocksdb::IOStatus DeleteFile(const std::string& path,
                               const rocksdb::IOOptions& options,
                               rocksdb::IODebugContext* debug) override {
    if (const auto number = ManifestNumber(path)) {
      const auto current = ReadCurrentManifest(fs::path(path).parent_path());
      if (!current || current == number) return rocksdb::IOStatus::OK();
    }
    return target()->DeleteFile(path, options, debug);
  }

  rocksdb::IOStatus NewWritableFile(
      const std::string& path, const rocksdb::FileOptions& options,
      std::unique_ptr<rocksdb::FSWritableFile>* file,
      rocksdb::IODebugContext* debug) override {
    if (ManifestNumber(path)) DeleteFailed(fs::path(path).parent_path());
    return target()->NewWritableFile(path, options, file, debug);
  }

 private:
  // A database writes one MANIFEST at a time, so none of these is in use.
  static void DeleteFailed(const fs::path& dir) {
    const std::optional<uint64_t> current = ReadCurrentManifest(dir);
    if (!current) return;
    std::error_code error;
    for (fs::directory_iterator file(dir, error), end; !error && file != end;
         file.increment(error)) {
      if (ManifestNumber(*file) > current) fs::remove(*file, error);
    }
  }
};

}  // namespace

void SetCommonRocksOptions(rocksdb::BlockBasedTableOptions table,
                           rocksdb::Options& options) {
  table.format_version = kRocksTableFormat;
  // The distribution builds RocksDB's CRC32C without the instruction; XXH3 is
  // several times faster and as good against decay.
  table.checksum = rocksdb::kXXH3;
  options.table_factory.reset(rocksdb::NewBlockBasedTableFactory(table));
  // Floats do not compress, and builds differ in their compression libraries.
  options.compression = rocksdb::kNoCompression;
  // A copy without the file IDENTITY must get a new identity for its mark.
  options.write_dbid_to_manifest = false;
  options.paranoid_checks = true;
  options.info_log = MakeRocksLogger();
  // It has no state, and must outlive every database.
  static rocksdb::Env* const kEnv =
      rocksdb::NewCompositeEnv(std::make_shared<ManifestGuard>()).release();
  options.env = kEnv;
}

}  // namespace paramo
