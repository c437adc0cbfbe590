#include "common/store/rocks_internal.h"

#include <exception>
#include <memory>
#include <system_error>

#include <rocksdb/cache.h>
#include <rocksdb/convenience.h>
#include <rocksdb/filter_policy.h>
#include <rocksdb/table.h>
#include <rocksdb/utilities/options_util.h>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/private_directory.h"
#include "common/base/status.h"
#include "common/rocks/common_options.h"
#include "common/rocks/out_of_space.h"

namespace paramo {
namespace {

// RocksDB has no code for it; the message names the file.
bool IsLockHeld(const rocksdb::Status& status) {
  return status.IsIOError() && absl::StrContains(status.ToString(), "/LOCK: ");
}

absl::StatusCode CodeOf(const rocksdb::Status& status) {
  using Code = rocksdb::Status::Code;
  if (IsLockHeld(status)) return absl::StatusCode::kFailedPrecondition;
  if (IsRocksOutOfSpace(status) || status.IsMemoryLimit()) {
    return absl::StatusCode::kResourceExhausted;
  }
  switch (status.code()) {
    case Code::kOk:
      return absl::StatusCode::kOk;
    case Code::kNotFound:
      return absl::StatusCode::kNotFound;
    case Code::kCorruption:
      return absl::StatusCode::kDataLoss;
    case Code::kInvalidArgument:
    case Code::kNotSupported:
      return absl::StatusCode::kFailedPrecondition;
    case Code::kIOError:
      // A file that the MANIFEST names and the disk lacks is lost data.
      return status.IsPathNotFound() ? absl::StatusCode::kDataLoss
                                     : absl::StatusCode::kUnavailable;
    case Code::kIncomplete:
    case Code::kTimedOut:
    case Code::kBusy:
    case Code::kTryAgain:
    case Code::kShutdownInProgress:
      return absl::StatusCode::kUnavailable;
    default:
      return absl::StatusCode::kInternal;
  }
}

// What else a person can do when a database cannot be opened.
absl::string_view WhatToDo(const rocksdb::Status& status) {
  if (IsLockHeld(status)) {
    return "another process uses it: stop that one, or give this server a "
           "data directory of its own";
  }
  switch (CodeOf(status)) {
    case absl::StatusCode::kFailedPrecondition:
      return "this is not a database that this version of Paramo wrote: check "
             "the data directory, or start with an empty one";
    case absl::StatusCode::kResourceExhausted:
      return "free space on its disk, or raise its quota";
    default:
      return "check the disk and the permissions of the data directory";
  }
}

}  // namespace

absl::Status FromRocks(const rocksdb::Status& status, absl::string_view what) {
  if (status.ok()) return absl::OkStatus();
  const absl::StatusCode code = CodeOf(status);
  return absl::Status(code,
                      absl::StrCat(what, ": RocksDB: ", status.ToString()));
}

rocksdb::Options BaseRocksOptions(const BlockOptions& blocks) {
  rocksdb::BlockBasedTableOptions table;
  table.block_size = blocks.bytes;
  table.filter_policy.reset(rocksdb::NewBloomFilterPolicy(10));
  if (blocks.cache_bytes > 0) {
    table.block_cache = rocksdb::NewLRUCache(blocks.cache_bytes);
  } else {
    table.no_block_cache = true;
  }

  rocksdb::Options options;
  SetCommonRocksOptions(table, options);
  options.max_background_jobs = 2;
  // Files are on their way to the disk while they are written: a burst at
  // their end would make the log's syncs wait.
  options.bytes_per_sync = uint64_t{1} << 20;
  return options;
}

rocksdb::Status CheckOptionsFile(
    const std::string& dir, const rocksdb::DBOptions& options,
    const std::vector<rocksdb::ColumnFamilyDescriptor>& families) {
  std::string file;
  auto status =
      rocksdb::GetLatestOptionsFileName(dir, rocksdb::Env::Default(), &file);
  if (!status.ok()) return rocksdb::Status::OK();  // a new database
  rocksdb::ConfigOptions config;
  config.ignore_unknown_options = true;  // of a later RocksDB
  config.sanity_level =
      rocksdb::ConfigOptions::SanityLevel::kSanityLevelLooselyCompatible;
  status = rocksdb::CheckOptionsCompatibility(config, dir, options, families);
  if (status.ok()) return status;
  // RocksDB adds the families one by one, and a crash may have interrupted it.
  auto created = families;
  while (options.create_missing_column_families && created.size() > 1) {
    created.pop_back();
    const rocksdb::Status fits =
        rocksdb::CheckOptionsCompatibility(config, dir, options, created);
    if (fits.ok()) return fits;
  }
  return rocksdb::Status::InvalidArgument(file, status.ToString());
}

absl::Status OpenRocks(const std::string& dir,
                       const std::function<rocksdb::Status()>& open) {
  const std::string what = absl::StrCat("opening ", dir);
  std::error_code error;
  CreatePrivateDirectories(dir, error);  // RocksDB would complain
  if (error) return ErrnoStatus(error.value(), what);

  rocksdb::Status status;
  try {
    status = open();
  } catch (const std::exception& thrown) {
    status = rocksdb::Status::Corruption(thrown.what());
  }
  if (status.ok()) return absl::OkStatus();
  const absl::Status failed = FromRocks(status, what);
  if (absl::IsDataLoss(failed)) return failed;  // the caller replaces it
  return absl::Status(failed.code(),
                      absl::StrCat(failed.message(), "; ", WhatToDo(status)));
}

}  // namespace paramo
