#include "server/store/disk/scrubber.h"

#include <pthread.h>
#include <rocksdb/iterator.h>
#include <rocksdb/sst_file_reader.h>

#include <algorithm>
#include <exception>
#include <filesystem>
#include <map>
#include <memory>
#include <system_error>
#include <tuple>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/store/pages/page_store_internal.h"
#include "common/store/rocks_internal.h"

namespace paramo {
namespace {

// The scrubber rests after reading this much, with no file open.
constexpr uint64_t kSliceBytes = uint64_t{16} << 20;
constexpr size_t kReadBytes = size_t{1} << 20;

// One SST file, opened apart from the database.
class SstCheck {
 public:
  explicit SstCheck(std::string path) : path_(std::move(path)) {
    status_ = Open(/*direct=*/true);
    if (!status_.ok() && !status_.IsCorruption()) {
      status_ = Open(/*direct=*/false);
    }
  }

  const std::string& path() const { return path_; }

  // Both return DATA_LOSS or OK. A file that cannot be opened for another
  // reason, such as a lack of descriptors, waits for the next pass.
  absl::Status CheckPages(uint64_t file, uint32_t first, uint32_t count) {
    if (!status_.ok()) return OpenError();
    // A new iterator would read kReadBytes again for each small run.
    if (pages_ == nullptr || !pages_->Valid()) pages_ = NewIterator();
    rocksdb::Iterator* pages = pages_.get();
    pages->Seek(PageKey(file, first).slice());
    for (uint32_t page = first; page < first + count; ++page) {
      if (page > first) pages->Next();
      if (pages->Valid() && pages->key() == PageKey(file, page).slice()) {
        continue;
      }
      return absl::DataLossError(absl::StrCat(
          "page ", page, ": ",
          pages->status().ok() ? "missing" : pages->status().ToString()));
    }
    return absl::OkStatus();
  }

  absl::Status CheckAll() {
    if (!status_.ok()) return OpenError();
    const std::unique_ptr<rocksdb::Iterator> entries = NewIterator();
    for (entries->SeekToFirst(); entries->Valid();) entries->Next();
    return entries->status().ok()
               ? absl::OkStatus()
               : absl::DataLossError(entries->status().ToString());
  }

 private:
  rocksdb::Status Open(bool direct) {
    rocksdb::Options options = BaseRocksOptions({});
    options.use_direct_reads = direct;
    reader_ = std::make_unique<rocksdb::SstFileReader>(options);
    try {
      return reader_->Open(path_);
    } catch (const std::exception& thrown) {
      return rocksdb::Status::Corruption(thrown.what());
    }
  }

  absl::Status OpenError() const {
    std::error_code error;
    const bool missing = !std::filesystem::exists(path_, error) && !error;
    const bool unreadable =
        status_.ToString().find(std::generic_category().message(EIO)) !=
        std::string::npos;
    return missing || unreadable || !status_.IsIOError()
               ? absl::DataLossError(status_.ToString())
               : absl::OkStatus();
  }

  std::unique_ptr<rocksdb::Iterator> NewIterator() {
    rocksdb::ReadOptions read;
    read.readahead_size = kReadBytes;
    return std::unique_ptr<rocksdb::Iterator>(reader_->NewIterator(read));
  }

  const std::string path_;
  std::unique_ptr<rocksdb::SstFileReader> reader_;
  std::unique_ptr<rocksdb::Iterator> pages_;  // of reader_
  rocksdb::Status status_;
};

}  // namespace

RowScrubber::RowScrubber(const RowStore& store, Options options)
    : store_(store), options_(std::move(options)), thread_([this] { Run(); }) {}

RowScrubber::~RowScrubber() {
  {
    MutexLock lock(mu_);
    stopping_ = true;
    wake_.NotifyAll();
  }
  thread_.join();
}

void RowScrubber::Run() {
  pthread_setname_np(pthread_self(), "row-scrub");
  while (Rest(absl::ZeroDuration())) {
    CheckEntries();
    if (!CheckRuns()) return;
    hurried_ = false;
  }
}

// A compaction may delete a file while it is being read.
void RowScrubber::CheckEntries() {
  for (const PageStore::FileInfo& file : store_.pages().ListFiles()) {
    if (file.id != 0) continue;
    const absl::Status checked = SstCheck(file.path).CheckAll();
    if (checked.ok() ||
        !std::ranges::contains(store_.pages().ListFiles(), file.path,
                               &PageStore::FileInfo::path)) {
      continue;
    }
    options_.on_store_damaged(absl::DataLossError(absl::StrCat(
        "row file ", file.path, " is damaged: ", checked.message())));
  }
}

// It keeps no file alive. The store ignores an error in a run that has been
// replaced since the pass began.
bool RowScrubber::CheckRuns() {
  std::vector<RunExtent> runs = store_.ListRuns();
  std::ranges::sort(runs, {}, [](const RunExtent& run) {
    return std::tuple(run.file, run.first_page);
  });
  std::map<uint64_t, std::string> paths;
  for (PageStore::FileInfo& file : store_.pages().ListFiles()) {
    paths[file.id] = std::move(file.path);
  }
  double total_bytes = 1;
  for (const RunExtent& run : runs) total_bytes += run.bytes;

  std::unique_ptr<SstCheck> check;
  absl::Duration left = options_.interval;
  uint64_t slice_bytes = 0;
  for (const RunExtent& run : runs) {
    const auto path = paths.find(run.file);
    if (path == paths.end() || run.pages == 0) continue;
    const uint64_t page_bytes = run.bytes / run.pages + 1;
    for (uint32_t done = 0; done < run.pages;) {
      if (check == nullptr || check->path() != path->second) {
        check = std::make_unique<SstCheck>(path->second);
      }
      const auto count = static_cast<uint32_t>(
          std::min<uint64_t>(run.pages - done, kSliceBytes / page_bytes + 1));
      const absl::Status checked =
          check->CheckPages(run.file, run.first_page + done, count);
      if (!checked.ok()) {
        store_.pages().ReportDamage(run, checked).IgnoreError();
        break;
      }
      done += count;
      slice_bytes += count * page_bytes;
      if (slice_bytes < kSliceBytes) continue;
      check.reset();
      const absl::Duration rest =
          std::min(left, options_.interval *
                             (std::exchange(slice_bytes, 0) / total_bytes));
      left -= rest;
      if (!Rest(rest)) return false;
    }
  }
  check.reset();
  return Rest(left);
}

bool RowScrubber::Rest(absl::Duration time) {
  const SteadyClock clock;
  const absl::Duration end = clock.Now() + time;
  MutexLock lock(mu_);
  while (!stopping_) {
    hurried_ = hurried_ || IsFaultPointHeld("server.scrub.turn");
    const absl::Duration left = end - clock.Now();
    const bool due = hurried_ || left <= absl::ZeroDuration();
    if (due && !IsFaultPointHeld("server.scrub.step")) return true;
    hurried_ = false;
    wake_.WaitFor(mu_, FaultPointsAreOn() ? kFaultPollPeriod : left);
  }
  return false;
}

}  // namespace paramo
