// How fetches use the disk, counted between the store and the real files.
#include "server/store/row_fetch.h"

#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

#include <algorithm>
#include <map>
#include <memory>
#include <set>
#include <span>
#include <thread>
#include <vector>

#include "common/base/descriptor.h"
#include "tests/unit/server/store/run_test_util.h"

namespace paramo {
namespace {

struct DiskCounts {
  size_t reads = 0;
  size_t blocks = 0;  // of 4 KiB, that the reads touch
  size_t in_flight_max = 0;
  size_t waits = 0;
  size_t direct_reads = 0;
  bool fails = false;  // every read comes back short
};

class CountingQueue final : public ReadQueue {
 public:
  CountingQueue(std::unique_ptr<ReadQueue> real, DiskCounts& counts)
      : real_(std::move(real)), counts_(counts) {}

  void Start(std::span<FileRead> reads) override {
    counts_.reads += reads.size();
    counts_.in_flight_max = std::max(counts_.in_flight_max, reads.size());
    for (const FileRead& read : reads) {
      const uint64_t last = read.offset + read.buffer.size() - 1;
      counts_.blocks += last / 4096 - read.offset / 4096 + 1;
      counts_.direct_reads += (fcntl(read.fd, F_GETFL) & O_DIRECT) != 0;
    }
    real_->Start(reads);
  }

  void Wait(std::span<FileRead> reads) override {
    ++counts_.waits;
    real_->Wait(reads);
    if (!counts_.fails) return;
    for (FileRead& read : reads) read.bytes_read /= 4;
  }

 private:
  const std::unique_ptr<ReadQueue> real_;
  DiskCounts& counts_;
};

// Runs `action` on a thread that may not use AIO, as in a strict container.
void WithoutAio(absl::FunctionRef<void()> action) {
  std::thread([&] {
    sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_io_setup, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ENOSYS),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)};
    const sock_fprog program = {std::size(filter), filter};
    ASSERT_EQ(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
    ASSERT_EQ(prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program), 0);
    action();
  }).join();
}

// The parameter asks for direct reads.
class RowFetch : public testing::TestWithParam<bool> {
 protected:
  static constexpr size_t kMisses = 128;

  struct Shape {
    TableId tables = 1;
    size_t rows = 0;  // of each table
    size_t record_bytes = 160;
    bool resident = false;
  };

  RowFetch() { Reopen(); }

  void Reopen() {
    RowStoreOptions options;
    options.reads.direct = GetParam();
    options.reads.wrap_queue = [this](std::unique_ptr<ReadQueue> real) {
      return std::make_unique<CountingQueue>(std::move(real), counts_);
    };
    store_.reset();
    store_ = MustOpen(dir_.path(), options);
    for (const auto& [table, bytes] : live_bytes_) {
      ASSERT_TRUE(store_->LoadTable(table, 0, IgnoreLoaded).ok());
    }
  }

  // Writes one file, with a run of new hashed keys for each table.
  void Flush(Shape shape) {
    ShardFlush flush;
    for (TableId table = 1; table <= shape.tables; ++table) {
      for (size_t i = 0; i < shape.rows; ++i) {
        rows_.push_back({table, Mix64(rows_.size()), shape.record_bytes});
        flush.AddRow(table, rows_.back().record());
      }
      live_bytes_[table] += shape.rows * shape.record_bytes;
      flush.tables.push_back(
          {.table = table, .use = {live_bytes_[table], shape.resident}});
    }
    ASSERT_TRUE(store_->Ingest({flush}).ok());
  }

  // Fetches `count` random rows and checks them.
  void Fetch(size_t count = kMisses) {
    std::set<Row> chosen;
    while (chosen.size() < count) {
      chosen.insert(rows_[gen_.Below(rows_.size())]);
    }
    ColdTables asked;
    for (const Row& row : chosen) asked[row.table].push_back(row.key);
    const FetchedRows fetched = FetchRows(*store_, 0, asked);
    ASSERT_EQ(fetched.rows.rows.size(), count);
    auto got = fetched.rows.rows.begin();
    for (const Row& row : chosen) {
      ASSERT_EQ(got->table, row.table);
      ASSERT_EQ(fetched.rows.Record(*got++), row.record());
    }
  }

  void ExpectBatchedAlignedReads() {
    constexpr size_t kFetches = 8;
    counts_ = {};
    for (size_t i = 0; i < kFetches; ++i) Fetch();
    EXPECT_GE(counts_.in_flight_max, 100u);
    EXPECT_GE(counts_.reads, 16 * counts_.waits);
    EXPECT_LE(counts_.reads, 1.1 * kFetches * kMisses);
    EXPECT_EQ(counts_.blocks, counts_.reads);
    EXPECT_EQ(slow_reads(), 0u);
  }

  uint64_t slow_reads() const { return store_->pages().fetcher().slow_reads(); }

  struct Row {
    TableId table;
    Key key;
    size_t bytes;
    std::string record() const { return MakeRecord(key, 1, bytes); }
    auto operator<=>(const Row&) const = default;
  };

  const TempDir dir_;
  DiskCounts counts_;
  std::vector<Row> rows_;
  std::map<TableId, uint64_t> live_bytes_;
  BitGen gen_{StoreTestSeed()};
  std::unique_ptr<RowStore> store_;
};

TEST_P(RowFetch, MissesInOneRunAreReadTogetherInOneBlockEach) {
  Flush({.rows = 30'000, .record_bytes = 288});
  ExpectBatchedAlignedReads();
  const std::string path = ListSstFiles(dir_.path())[0].second;
  const bool available =
      Descriptor(open(path.c_str(), O_RDONLY | O_DIRECT)).valid() &&
      MakeDirectReadQueue().ok();
  EXPECT_EQ(counts_.direct_reads, GetParam() && available ? counts_.reads : 0);
}

TEST_P(RowFetch, MissesInManyTablesAndFilesAreReadTogether) {
  for (int i = 0; i < 12; ++i) Flush({.tables = 26, .rows = 200});
  ExpectBatchedAlignedReads();
  Reopen();
  ExpectBatchedAlignedReads();
  Flush({.tables = 26, .rows = 1});
  ASSERT_TRUE(MergeUntilDone(*store_).ok());
  ASSERT_EQ(store_->Stats().runs, 26u);
  ExpectBatchedAlignedReads();
}

TEST_P(RowFetch, FilesBeyondThePageCacheAreReadDirectly) {
  Flush({.rows = 5000});
  const std::string path = ListSstFiles(dir_.path())[0].second;
  if (!Descriptor(open(path.c_str(), O_RDONLY | O_DIRECT)).valid() ||
      !MakeDirectReadQueue().ok()) {
    GTEST_SKIP() << "this file system has no direct reads";
  }
  const auto direct_share = [this] {
    counts_ = {};
    for (int i = 0; i < 8; ++i) Fetch();
    return 1.0 * counts_.direct_reads / counts_.reads;
  };
  store_->SetCacheBytes(store_->pages().bytes() * 3 / 2);
  for (int i = 0; i < 3; ++i) Flush({.rows = 5000});
  EXPECT_NEAR(direct_share(), GetParam() ? 1 : 0.75, 0.1);
  store_->SetCacheBytes(0);
  EXPECT_EQ(direct_share(), 1);
  store_->SetCacheBytes(uint64_t{1} << 40);
  EXPECT_EQ(direct_share(), GetParam() ? 1 : 0);
  EXPECT_EQ(slow_reads(), 0u);
}

TEST_P(RowFetch, AMergeWaitsForTheDiskOnceForAllItsSmallRuns) {
  for (int i = 0; i < 12; ++i) Flush({.tables = 26, .rows = 200});
  counts_ = {};
  ASSERT_TRUE(MergeUntilDone(*store_).ok());
  EXPECT_EQ(counts_.reads, 12 * counts_.waits);
  EXPECT_EQ(counts_.waits, counts_.direct_reads > 0 ? 26u : 0u);
  Fetch();
}

TEST_P(RowFetch, WithoutAioAStoreReadsBatchesThroughThePageCache) {
  Flush({.rows = 30'000});
  WithoutAio([&] {
    Fetch();  // the store was opened while AIO was available
    Reopen();
    ExpectBatchedAlignedReads();
    EXPECT_EQ(counts_.direct_reads, 0u);
  });
}

// Release 0.3.0 wrote all files like this.
TEST_P(RowFetch, AFileWithoutPaddingTakesOneReadPerMiss) {
  Flush({.rows = 30'000, .resident = true});
  Fetch();
  EXPECT_GE(counts_.in_flight_max, 16u);
  EXPECT_LE(counts_.reads, kMisses);
  EXPECT_EQ(slow_reads(), 0u);
}

TEST_P(RowFetch, EveryPageOfRandomFilesIsReadByItsOffset) {
  for (int i = 0; i < 16; ++i) {
    const size_t bytes = 32 + gen_.Below(size_t{4} << i % 8 * 2);
    const auto tables = static_cast<TableId>(1 + gen_.Below(40));
    Flush({.tables = tables,
           .rows = 1 + gen_.Below(100'000 / tables / bytes + 1),
           .record_bytes = bytes,
           .resident = i < 8});
  }
  for (const bool resident : {false, true}) {
    Flush({.tables = 600, .rows = 1, .record_bytes = 32, .resident = resident});
  }
  Fetch(rows_.size());
  EXPECT_EQ(slow_reads(), 0u);
}

TEST_P(RowFetch, SmallRunsAndWideRowsAreNotPaddedToABlockEach) {
  for (const Shape shape : {Shape{.tables = 500, .rows = 14},
                            Shape{.rows = 2000, .record_bytes = 672},
                            Shape{.rows = 1000, .record_bytes = 2080}}) {
    Flush(shape);
    EXPECT_LE(store_->Runs(1, 0)->runs.back().file->bytes(),
              1.25 * shape.tables * shape.rows * shape.record_bytes);
  }
}

TEST_P(RowFetch, ARowLargerThanTheBufferIsRead) {
  Flush({.rows = 2, .record_bytes = 600 << 10});
  Flush({.rows = 10});
  Fetch(rows_.size());
}

TEST_P(RowFetch, AFailedReadIsRepeatedBeforeItCountsAsDamage) {
  Flush({.rows = 3000});
  counts_.fails = true;
  Fetch();
  EXPECT_GT(slow_reads(), 0u);
  EXPECT_FALSE(store_->has_damaged_runs());
}

TEST_P(RowFetch, AFileThatCannotBeOpenedIsReadSlowlyUntilItCan) {
  Flush({.rows = 3000});
  const std::string path = ListSstFiles(dir_.path())[0].second;
  std::filesystem::rename(path, path + ".moved");
  Fetch();
  const uint64_t slow = slow_reads();
  EXPECT_GT(slow, 0u);
  std::filesystem::rename(path + ".moved", path);
  Fetch();
  EXPECT_EQ(slow_reads(), slow);
}

INSTANTIATE_TEST_SUITE_P(, RowFetch, testing::Bool(), [](const auto& info) {
  return info.param ? "Direct" : "Cached";
});

}  // namespace
}  // namespace paramo
