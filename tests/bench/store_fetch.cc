#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <filesystem>
#include <set>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/descriptor.h"
#include "common/base/limits.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "server/store/row_fetch.h"
#include "server/store/row_store.h"
#include "tests/bench/local_floors.h"
#include "tests/bench/store_cases.h"

namespace paramo::bench {
namespace {

constexpr TableId kTable = 1;
constexpr size_t kRowsTogether = 128;
// Rows that are stored at once, so that not all are copied in memory.
constexpr size_t kBatchRows = 65536;

// Rows 0, 1, 2, ... of one shard, which has evicted them.
class ColdShard {
 public:
  static absl::StatusOr<std::shared_ptr<ColdShard>> Make(
      const std::string& path, size_t rows) {
    std::filesystem::create_directories(path);
    auto cold = std::make_shared<ColdShard>();
    PARAMO_ASSIGN_OR_RETURN(cold->store_, RowStore::Open(path, {}));
    while (cold->rows_ < rows) {
      PARAMO_RETURN_IF_ERROR(
          cold->Evict(std::min(kBatchRows, rows - cold->rows_)));
    }
    return cold;
  }

  absl::Status Fetch() {
    std::set<Key> keys;
    while (keys.size() < std::min(kRowsTogether, rows_)) {
      keys.insert(gen_.Below(rows_));
    }
    const FetchedRows fetched =
        FetchRows(*store_, /*shard=*/0, {{kTable, {keys.begin(), keys.end()}}});
    if (!fetched.failed.empty()) return fetched.failed.begin()->second;
    if (fetched.rows.rows.size() == keys.size()) return absl::OkStatus();
    return absl::DataLossError("the store did not return all evicted rows");
  }

 private:
  absl::Status Evict(size_t rows) {
    FlushBatch batch(1);
    for (size_t i = 0; i < rows; ++i) {
      batch[0].AddRow(kTable, MakeStoredRow(rows_++, /*lsn=*/1));
    }
    batch[0].tables.push_back(
        {.table = kTable,
         .use = {.live_bytes = rows_ * kStoredRowBytes, .resident = false}});
    return store_->Ingest(batch);
  }

  std::unique_ptr<RowStore> store_;
  size_t rows_ = 0;
  BitGen gen_{/*seed=*/5};
};

// A file of as many bytes as the rows have.
absl::StatusOr<std::shared_ptr<Descriptor>> MakeFile(const std::string& path,
                                                     size_t rows) {
  auto fd = std::make_shared<Descriptor>(
      ::open(path.c_str(), O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0644));
  if (!fd->valid()) return ErrnoStatus(errno, path);
  ::posix_fadvise(fd->get(), 0, 0, POSIX_FADV_RANDOM);
  const std::string row(kStoredRowBytes, 'f');
  for (size_t i = 0; i < rows; ++i) {
    if (::write(fd->get(), row.data(), row.size()) !=
        static_cast<ssize_t>(row.size())) {
      return ErrnoStatus(errno, path);
    }
  }
  return fd;
}

}  // namespace

absl::StatusOr<FetchBack> FetchBackCases(const std::string& directory,
                                         size_t rows) {
  PARAMO_ASSIGN_OR_RETURN(
      auto cold, ColdShard::Make(absl::StrCat(directory, "/cold"), rows));
  PARAMO_ASSIGN_OR_RETURN(auto file,
                          MakeFile(absl::StrCat(directory, "/reads"), rows));
  const auto subject = [](const std::string& name,
                          std::function<absl::Status()> fetch) {
    const auto together = static_cast<double>(kRowsTogether);
    return Subject{.name = name, .run = [=](absl::Duration time) {
                     return Repeat(time, together * kStoredRowBytes, together,
                                   fetch);
                   }};
  };
  FetchBack cases;
  cases.stored = subject("fetch-back, store", [=] { return cold->Fetch(); });
  cases.floor = subject(
      "read at random places",
      [=, gen = BitGen(/*seed=*/6),
       row = std::string(kStoredRowBytes, ' ')]() mutable -> absl::Status {
        for (size_t i = 0; i < kRowsTogether; ++i) {
          const auto at = static_cast<off_t>(gen.Below(rows) * row.size());
          if (::pread(file->get(), row.data(), row.size(), at) !=
              static_cast<ssize_t>(row.size())) {
            return ErrnoStatus(errno, "read");
          }
        }
        return absl::OkStatus();
      });
  return cases;
}

}  // namespace paramo::bench
