#include "server/store/write_behind.h"

#include <string>
#include <thread>
#include <utility>
#include <vector>

#include <gmock/gmock.h>

#include "common/clock/clock.h"
#include "tests/unit/server/store/store_test_util.h"

namespace paramo {
namespace {

using ::testing::HasSubstr;

// A shard in memory: rows by key, and which of them the store does not have.
class MemoryShard final : public FlushSource {
 public:
  static constexpr uint64_t kLogBytes = 100;  // of a write

  MemoryShard(TableId table, ShardId shard) : table_(table), shard_(shard) {}

  void Write(Key key, Lsn lsn) {
    MutexLock lock(mu_);
    rows_[key] = MakeRecord(key, lsn);
    dirty_[key] = lsn;
    log_bytes_ += kLogBytes;
  }

  void Collect(size_t rows_max, std::function<void(ShardFlush)> done) override {
    if (turns_ != nullptr) turns_->push_back(shard_);
    ShardFlush flush;
    {
      MutexLock lock(mu_);
      ++collects_;
      ++unsettled_;
      flush.shard = shard_;
      Sweep(rows_max, flush);
    }
    if (!answer_on_thread_) return done(std::move(flush));
    std::thread([flush = std::move(flush), done = std::move(done)]() mutable {
      done(std::move(flush));
    }).detach();
  }

  // The first of its dirty rows.
  void CollectLeaving(size_t, std::function<void(ShardFlush)> done) override {
    ShardFlush flush;
    {
      MutexLock lock(mu_);
      ++unsettled_;
      flush.shard = shard_;
      if (!dirty_.empty()) flush.AddRow(table_, rows_[dirty_.begin()->first]);
    }
    done(std::move(flush));
  }
  bool WantsFlush() const override { return DirtyRows() > rows_max_; }
  void SetRowsMax(size_t rows) { rows_max_ = rows; }

  void Flushed(const ShardFlush& flush, const absl::Status& status) override {
    MutexLock lock(mu_);
    --unsettled_;
    if (!status.ok()) {
      ++failures_;
      sweep_.clear();
      state_.clear();
      return;
    }
    for (const RowRecord& row : flush.rows) {
      auto it = dirty_.find(row.key);
      // Only exactly this lsn is clean now.
      if (it != dirty_.end() && it->second == flush.RecordLsn(row)) {
        dirty_.erase(it);
      }
    }
    if (dirty_.empty()) log_bytes_ = 0;
  }

  size_t DirtyRows() const override {
    MutexLock lock(mu_);
    return dirty_.size();
  }

  uint64_t UnstoredLogBytes() const override {
    MutexLock lock(mu_);
    return log_bytes_;
  }

  std::map<Key, std::string> rows() const {
    MutexLock lock(mu_);
    return rows_;
  }
  int collects() const {
    MutexLock lock(mu_);
    return collects_;
  }
  int failures() const {
    MutexLock lock(mu_);
    return failures_;
  }
  int unsettled() const {
    MutexLock lock(mu_);
    return unsettled_;
  }
  void RecordTurns(std::vector<ShardId>* turns) { turns_ = turns; }
  void AnswerOnAnotherThread() { answer_on_thread_ = true; }

 private:
  void Sweep(size_t rows_max, ShardFlush& flush)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    if (state_.empty() && !dirty_.empty()) {
      EXPECT_EQ(unsettled_, 1);  // invariant 2
      for (const auto& entry : dirty_) sweep_.push_back(entry.first);
      state_ = absl::StrCat("rows ", rows_.size());
    }
    while (flush.rows.size() < rows_max && !sweep_.empty()) {
      flush.AddRow(table_, rows_[sweep_.back()]);
      sweep_.pop_back();
    }
    if (sweep_.empty()) flush.state = std::exchange(state_, "");
  }

  const TableId table_;
  const ShardId shard_;
  bool answer_on_thread_ = false;
  std::vector<ShardId>* turns_ = nullptr;
  std::atomic<size_t> rows_max_{~size_t{0}};  // dirty ones
  mutable Mutex mu_;
  std::map<Key, std::string> rows_ ABSL_GUARDED_BY(mu_);
  std::map<Key, Lsn> dirty_ ABSL_GUARDED_BY(mu_);
  uint64_t log_bytes_ ABSL_GUARDED_BY(mu_) = 0;
  std::vector<Key> sweep_ ABSL_GUARDED_BY(mu_);  // still to be given
  std::string state_ ABSL_GUARDED_BY(mu_);       // of the sweep under way
  int unsettled_ ABSL_GUARDED_BY(mu_) = 0;       // given, outcome not known
  int collects_ ABSL_GUARDED_BY(mu_) = 0;
  int failures_ ABSL_GUARDED_BY(mu_) = 0;
};

class WriteBehindTest : public ::testing::Test {
 protected:
  void MakeShards(size_t count) {
    for (ShardId shard = 0; shard < count; ++shard) {
      shards_.push_back(std::make_unique<MemoryShard>(1, shard));
    }
  }
  std::unique_ptr<WriteBehind> Start(RowStore& store, const Clock& clock,
                                     const WriteBehindOptions& options = {}) {
    auto behind = std::make_unique<WriteBehind>(store, clock, options);
    for (auto& shard : shards_) behind->Add(shard.get());
    return behind;
  }
  void ExpectStored(const RowStore& store) {
    for (ShardId shard = 0; shard < shards_.size(); ++shard) {
      EXPECT_EQ(ReadShard(store, 1, shard), shards_[shard]->rows());
    }
  }

  TempDir dir_;
  FakeClock clock_;
  std::vector<std::unique_ptr<MemoryShard>> shards_;
};

TEST_F(WriteBehindTest, FlushAllStoresEveryRowAndState) {
  MakeShards(20);
  shards_[3]->AnswerOnAnotherThread();
  for (auto& shard : shards_) {
    for (Key key = 0; key < 300; ++key) shard->Write(key, key + 1);
  }
  {
    auto store = MustOpen(dir_.path());
    WriteBehindOptions options;
    options.rows_per_collect = 100;  // each is asked three times
    auto behind = Start(*store, clock_, options);
    const absl::Status status = behind->FlushAll(kPatience);
    EXPECT_TRUE(status.ok()) << ToString(status);
    EXPECT_EQ(behind->Stats().dirty_rows, 0u);
    EXPECT_EQ(behind->Stats().rows, 20u * 300);
    // Twenty shards share an ingest.
    EXPECT_EQ(store->Stats().ingests, 1u);
    behind->Stop();
  }
  auto store = MustOpen(dir_.path());
  ExpectStored(*store);
  EXPECT_EQ(*store->LoadState(7), std::optional<std::string>("rows 300"));
}

// The rows of the second shard become dirty after the pass has begun.
TEST_F(WriteBehindTest, TheLastRoomOfAFullDiskIsTakenOnlyIfAllRowsFit) {
  MakeShards(2);
  auto store = MustOpen(dir_.path());
  store->SetDiskFull(true);
  for (Key key = 0; key < 100; ++key) shards_[0]->Write(key, 1);
  const uint64_t row_bytes = MakeRecord(0, 1).size();
  std::atomic<uint64_t> room = uint64_t{1} << 20;
  const Key late_rows = 2 * room / row_bytes;
  WriteBehindOptions options;
  options.interval = absl::ZeroDuration();
  options.may_write = [&, first = true](uint64_t bytes) mutable {
    for (Key key = 0; first && key < late_rows; ++key) {
      shards_[1]->Write(key, 1);
    }
    first = false;
    return bytes <= room;
  };
  auto behind = Start(*store, clock_, options);
  ASSERT_TRUE(WaitUntil([&] { return behind->Stats().rounds > 0; }));
  EXPECT_EQ(behind->Stats().rows, 0u);
  room = 4 * room;
  EXPECT_TRUE(WaitUntil([&] {
    clock_.Advance(options.backoff_max);
    return behind->Stats().dirty_rows == 0;
  }));
  ExpectStored(*store);
}

TEST_F(WriteBehindTest, MuchLogToReplayStartsARound) {
  MakeShards(2);
  auto store = MustOpen(dir_.path());
  WriteBehindOptions options;
  options.log_bytes_high = 10 * MemoryShard::kLogBytes;
  auto behind = Start(*store, clock_, options);  // its clock stands still
  // The same row again and again.
  for (Lsn lsn = 1; lsn <= 9; ++lsn) shards_[lsn % 2]->Write(0, lsn);
  behind->Wake();
  EXPECT_EQ(behind->Stats().rounds, 0u);
  shards_[0]->Write(0, 10);
  behind->Wake();
  EXPECT_TRUE(WaitUntil([&] { return behind->Stats().dirty_rows == 0; }));
  behind->Stop();
  ExpectStored(*store);
}

TEST_F(WriteBehindTest, HurriesWhenThereIsTooMuchLogAndAtAStop) {
  MakeShards(1);
  auto store = MustOpen(dir_.path());
  Lsn lsn = 0;
  for (const uint64_t hurry : {5, 50}) {
    WriteBehindOptions options;
    options.log_bytes_high = 5 * MemoryShard::kLogBytes;
    options.log_bytes_hurry = hurry * MemoryShard::kLogBytes;
    auto behind = Start(*store, clock_, options);  // its clock stands still
    for (int i = 0; i < 5; ++i) shards_[0]->Write(0, ++lsn);
    ASSERT_TRUE(WaitUntil([&] { return behind->Stats().dirty_rows == 0; }));
    const uint64_t hurried = hurry == 5 ? 1 : 0;
    EXPECT_EQ(behind->Stats().hurried, hurried);
    shards_[0]->Write(0, ++lsn);
    ASSERT_TRUE(behind->FlushAll(kPatience).ok());
    EXPECT_EQ(behind->Stats().hurried, hurried + 1);
    behind->Stop();
  }
  ExpectStored(*store);
}

TEST_F(WriteBehindTest, RowsThatAreToLeaveGoAloneAndWithoutState) {
  MakeShards(2);
  auto store = MustOpen(dir_.path());
  auto behind = Start(*store, clock_);  // its clock stands still
  shards_[0]->SetRowsMax(3);
  for (Key key = 0; key < 5; ++key) {
    shards_[0]->Write(key, 1);
    shards_[1]->Write(key, 1);
  }
  behind->Wake();
  EXPECT_TRUE(WaitUntil([&] { return behind->Stats().rows == 2; }));
  EXPECT_EQ(shards_[0]->DirtyRows(), 3u);
  EXPECT_EQ(behind->Stats().hurried, behind->Stats().rounds);
  EXPECT_EQ(shards_[0]->collects(), 0);
  EXPECT_EQ(shards_[1]->DirtyRows(), 5u);
  ASSERT_TRUE(behind->FlushAll(kPatience).ok());
  ExpectStored(*store);
}

TEST_F(WriteBehindTest, OldDirtyRowsStartARound) {
  MakeShards(2);
  auto store = MustOpen(dir_.path());
  WriteBehindOptions options;
  options.interval = absl::Seconds(2);
  auto behind = Start(*store, clock_, options);
  shards_[1]->Write(5, 1);
  clock_.Advance(absl::Milliseconds(1999));
  behind->Wake();
  EXPECT_EQ(behind->Stats().rounds, 0u);
  clock_.Advance(absl::Milliseconds(2));
  behind->Wake();
  EXPECT_TRUE(WaitUntil([&] { return behind->Stats().rows == 1; }));
  EXPECT_EQ(shards_[0]->collects(), 0);  // a clean shard is left alone
}

TEST_F(WriteBehindTest, OneIntervalStoresAllOldRowsHoweverManyRoundsTheyTake) {
  MakeShards(3);
  auto store = MustOpen(dir_.path());
  WriteBehindOptions options;
  options.rows_per_collect = 1;
  options.bytes_per_ingest = 1;  // a round ends after one row
  Lsn lsn = 1;
  options.before_ingest = [&] {  // the first shard is never clean
    shards_[0]->Write(0, ++lsn);
    return absl::OkStatus();
  };
  std::atomic<int> looks{0};
  options.between_rounds = [&] { ++looks; };
  for (auto& shard : shards_) {
    for (Key key = 0; key < 3; ++key) shard->Write(key, 1);
  }
  auto behind = Start(*store, clock_, options);
  clock_.Advance(options.interval);
  ASSERT_TRUE(WaitUntil([&] { return shards_[2]->DirtyRows() == 0; }));
  EXPECT_EQ(shards_[1]->DirtyRows(), 0u);
  // What has changed since the pass began is not old yet.
  const int seen = looks;
  ASSERT_TRUE(WaitUntil([&] { return looks >= seen + 3; }));
  EXPECT_EQ(behind->Stats().rounds, 9u);
}

TEST_F(WriteBehindTest, RowsThatAreToLeaveDoNotWaitForTheEndOfAPass) {
  MakeShards(2);
  auto store = MustOpen(dir_.path());
  WriteBehindOptions options;
  options.rows_per_collect = 1;
  options.bytes_per_ingest = 1;
  std::vector<size_t> dirty;  // of the second shard, in each round
  options.before_ingest = [&] {
    shards_[1]->SetRowsMax(4);
    dirty.push_back(shards_[1]->DirtyRows());
    return absl::OkStatus();
  };
  for (auto& shard : shards_) {
    for (Key key = 0; key < 5; ++key) shard->Write(key, 1);
  }
  auto behind = Start(*store, clock_, options);
  clock_.Advance(options.interval);
  ASSERT_TRUE(WaitUntil([&] { return behind->Stats().dirty_rows == 0; }));
  behind->Stop();
  dirty.resize(3);
  EXPECT_EQ(dirty, (std::vector<size_t>{5, 5, 4}));
}

TEST_F(WriteBehindTest, SetLogBytesMovesBothTriggers) {
  MakeShards(1);
  auto store = MustOpen(dir_.path());
  auto behind = Start(*store, clock_);  // its clock stands still
  shards_[0]->Write(0, 1);
  behind->SetLogBytes(MemoryShard::kLogBytes, 2 * MemoryShard::kLogBytes);
  ASSERT_TRUE(WaitUntil([&] { return behind->Stats().rounds == 1; }));
  EXPECT_EQ(behind->Stats().hurried, 0u);
  behind->SetLogBytes(MemoryShard::kLogBytes, MemoryShard::kLogBytes);
  shards_[0]->Write(0, 2);
  ASSERT_TRUE(WaitUntil([&] { return behind->Stats().rounds == 2; }));
  EXPECT_EQ(behind->Stats().hurried, 1u);
}

TEST_F(WriteBehindTest, IntervalStretchesToFourTimesTheLastPass) {
  MakeShards(1);
  auto store = MustOpen(dir_.path());
  std::atomic<bool> stretches{true};
  std::atomic<int> looks{0};
  WriteBehindOptions options;
  options.interval = absl::Seconds(1);
  options.may_stretch_interval = [&] { return stretches.load(); };
  options.between_rounds = [&] { ++looks; };
  Lsn lsn = 1;
  options.before_ingest = [&] {  // takes 5 s and leaves the shard dirty
    clock_.Advance(absl::Seconds(5));
    shards_[0]->Write(0, ++lsn);
    if (lsn == 4) stretches = true;
    return absl::OkStatus();
  };
  shards_[0]->Write(0, 1);
  auto behind = Start(*store, clock_, options);
  const auto rounds_after = [&](absl::Duration time) {
    clock_.Advance(time);
    const int seen = looks;
    EXPECT_TRUE(WaitUntil([&] { return looks >= seen + 2; }));
    return behind->Stats().rounds;
  };
  ASSERT_TRUE(WaitUntil([&] { return looks > 0; }));
  // The first pass lasts from 1 s to 6 s, so the next one is due at 21 s.
  EXPECT_EQ(rounds_after(absl::Seconds(1)), 1u);
  EXPECT_EQ(rounds_after(absl::Seconds(14)), 1u);
  EXPECT_EQ(rounds_after(absl::Seconds(1)), 2u);
  stretches = false;
  EXPECT_EQ(rounds_after(absl::ZeroDuration()), 3u);
}

TEST_F(WriteBehindTest, BatchesShrinkToTheRoomOnTheDisk) {
  MakeShards(1);
  for (Key key = 0; key < 2000; ++key) shards_[0]->Write(key, 1);
  auto store = MustOpen(dir_.path());
  std::atomic<uint64_t> room{1000};
  std::atomic<int> reported{0};
  WriteBehindOptions options;
  options.rows_per_collect = 10;
  options.may_write = [&](uint64_t bytes) { return bytes <= room; };
  options.on_failure = [&](const absl::Status& status) {
    EXPECT_TRUE(absl::IsResourceExhausted(status));
    ++reported;
  };
  auto behind = Start(*store, clock_, options);
  clock_.Advance(options.interval);
  ASSERT_TRUE(WaitUntil([&] { return behind->Stats().failures == 1; }));
  EXPECT_EQ(reported, 1);
  EXPECT_EQ(shards_[0]->collects(), 0);

  room = 200'000;
  clock_.Advance(options.backoff_min);
  ASSERT_TRUE(behind->FlushAll(kPatience).ok());
  EXPECT_EQ(store->Stats().ingests, 5u);  // 544,000 bytes, 128 KiB at a time
  ExpectStored(*store);
}

TEST_F(WriteBehindTest, Rule4_2_RowsChangedMeanwhileStayDirtyUntilStored) {
  MakeShards(4);
  auto store = MustOpen(dir_.path());
  WriteBehindOptions options;
  options.log_bytes_high = 1;  // rounds run all the time
  auto behind = Start(*store, clock_, options);
  for (Lsn lsn = 1; lsn <= 2000; ++lsn) {
    for (auto& shard : shards_) shard->Write(lsn % 50, lsn);
  }
  EXPECT_TRUE(behind->FlushAll(kPatience).ok());
  behind->Stop();
  ExpectStored(*store);
}

TEST_F(WriteBehindTest, NoShardIsStarvedWhenARoundIsFull) {
  MakeShards(24);
  auto store = MustOpen(dir_.path());
  WriteBehindOptions options;
  options.rows_per_collect = 1;
  options.bytes_per_ingest = 1;  // a round ends after one row
  std::vector<ShardId> turns;    // appended to by the write-behind thread alone
  for (auto& shard : shards_) {
    for (Key key = 0; key < 3; ++key) shard->Write(key, 1);
    shard->RecordTurns(&turns);
  }
  auto behind = Start(*store, clock_, options);
  EXPECT_TRUE(behind->FlushAll(kPatience).ok());
  behind->Stop();
  // Invariant 1: each gives all its rows, then the next one does.
  std::vector<ShardId> expected;
  for (ShardId shard = 0; shard < 24; ++shard) {
    expected.insert(expected.end(), 3, shard);
  }
  EXPECT_EQ(turns, expected);
  ExpectStored(*store);
}

// What changes while it is swept waits until the others were swept.
TEST_F(WriteBehindTest, ABusyShardHoldsUpNoOther) {
  MakeShards(3);
  auto store = MustOpen(dir_.path());
  WriteBehindOptions options;
  options.rows_per_collect = 1;
  options.bytes_per_ingest = 1;
  Lsn lsn = 1;
  // Before every round shard 0 has another new row.
  options.before_ingest = [&] {
    if (lsn < 100) shards_[0]->Write(lsn + 1, lsn + 1);
    ++lsn;
    return absl::OkStatus();
  };
  std::vector<ShardId> turns;
  for (auto& shard : shards_) {
    for (Key key = 0; key < 2; ++key) shard->Write(key, 1);
    shard->RecordTurns(&turns);
  }
  auto behind = Start(*store, clock_, options);
  EXPECT_TRUE(behind->FlushAll(kPatience).ok());
  behind->Stop();
  ASSERT_GE(turns.size(), 7u);
  turns.resize(7);
  EXPECT_EQ(turns, (std::vector<ShardId>{0, 0, 1, 1, 2, 2, 0}));
  ExpectStored(*store);
}

TEST_F(WriteBehindTest, RemovedSourceIsNotAskedAgain) {
  MakeShards(2);
  auto store = MustOpen(dir_.path());
  auto behind = Start(*store, clock_);
  behind->Remove(shards_[0].get());
  for (auto& shard : shards_) shard->Write(1, 1);
  EXPECT_TRUE(behind->FlushAll(kPatience).ok());
  EXPECT_EQ(shards_[0]->collects(), 0);
  EXPECT_EQ(shards_[1]->DirtyRows(), 0u);
}

TEST_F(WriteBehindTest, FailedIngestIsTriedAgainAndLosesNothing) {
  MakeShards(3);
  for (auto& shard : shards_) shard->Write(1, 1);
  {
    auto store = MustOpen(dir_.path());
    WriteBehindOptions options;
    options.before_ingest = [] { return absl::UnavailableError("no sync"); };
    options.backoff_min = absl::Milliseconds(1);
    options.backoff_max = absl::Milliseconds(4);
    const SteadyClock clock;
    auto behind = Start(*store, clock, options);
    EXPECT_EQ(behind->FlushAll(absl::ZeroDuration()).code(),
              absl::StatusCode::kDeadlineExceeded);
    EXPECT_TRUE(WaitUntil([&] {
      // A deadline keeps nobody waiting; the trying goes on by itself once it
      // has begun.
      (void)behind->FlushAll(absl::Milliseconds(1));
      return behind->Stats().failures >= 5;
    }));
    const absl::Status status = behind->FlushAll(absl::ZeroDuration());
    EXPECT_THAT(std::string(status.message()),
                HasSubstr("3 rows are still not in the store"));
    EXPECT_THAT(std::string(status.message()), HasSubstr("no sync"));
    behind->Stop();
    EXPECT_GE(shards_[0]->failures(), 5);
    EXPECT_EQ(shards_[0]->unsettled(), 0);
    EXPECT_EQ(shards_[0]->DirtyRows(), 1u);
    EXPECT_EQ(ReadShard(*store, 1, 0).size(), 0u);
  }
  auto store = MustOpen(dir_.path());
  auto behind = Start(*store, clock_);
  EXPECT_TRUE(behind->FlushAll(kPatience).ok());
  behind->Stop();
  ExpectStored(*store);
}

TEST_F(WriteBehindTest, FullDiskLosesNoRowsAndIsRecoveredFrom) {
  SmallDisk disk(dir_.path());
  if (!disk.mounted()) GTEST_SKIP() << "mounting a tmpfs needs root";
  MakeShards(2);
  auto store = MustOpen(dir_.path());
  WriteBehindOptions options;
  options.backoff_min = absl::Milliseconds(1);
  options.backoff_max = absl::Milliseconds(20);
  const SteadyClock clock;
  auto behind = Start(*store, clock, options);
  shards_[0]->Write(7, 1);
  ASSERT_TRUE(behind->FlushAll(kPatience).ok());

  // With no room at all the file cannot be begun, with some it is cut off.
  Lsn lsn = 1;
  for (size_t free_bytes : {size_t{0}, size_t{4096}, size_t{300} << 10}) {
    disk.Fill(free_bytes);
    ++lsn;
    for (auto& shard : shards_) {
      for (Key key = 0; key < 4000; ++key) shard->Write(key, lsn);
    }
    const uint64_t failures = behind->Stats().failures;
    EXPECT_TRUE(WaitUntil([&] {
      (void)behind->FlushAll(absl::Milliseconds(1));
      return behind->Stats().failures > failures + 1;
    }));
    EXPECT_EQ(behind->Stats().dirty_rows, 8000u);
    EXPECT_EQ(behind->Stats().last_error.code(),
              absl::StatusCode::kResourceExhausted)
        << ToString(behind->Stats().last_error);
    // What is stored can be read all the while.
    EXPECT_FALSE(ReadShard(*store, 1, 0).empty());

    std::filesystem::remove(disk.ballast());
    const absl::Status status = behind->FlushAll(kPatience);
    EXPECT_TRUE(status.ok()) << ToString(status);
    ExpectStored(*store);
  }
  behind->Stop();
  behind.reset();
  store.reset();
  ExpectStored(*MustOpen(dir_.path()));
}

TEST_F(WriteBehindTest, SweepsRunInParallelAndBeginInTurn) {
  MakeShards(8);
  for (auto& shard : shards_) {
    for (Key key = 0; key < 3; ++key) shard->Write(key, 1);
  }
  auto store = MustOpen(dir_.path());
  WriteBehindOptions options;
  options.rows_per_collect = 1;
  options.bytes_per_ingest = 1;  // a thread ends after one row
  options.threads_max = 5;
  std::atomic<int> threads = 0;
  std::vector<int> rounds;
  options.before_ingest = [&] {
    ++threads;
    EXPECT_TRUE(!rounds.empty() || WaitUntil([&] { return threads == 2; }));
    return absl::OkStatus();
  };
  options.between_rounds = [&] {
    if (threads > 0) rounds.push_back(threads.exchange(0));
  };
  auto behind = Start(*store, clock_, options);
  behind->SetLogBytes(1, UINT64_MAX);
  ASSERT_TRUE(WaitUntil([&] { return behind->Stats().dirty_rows == 0; }));
  behind->Stop();
  EXPECT_EQ(rounds, (std::vector<int>{2, 4, 5, 5, 4, 3, 1}));
  ExpectStored(*store);
}

TEST_F(WriteBehindTest, LanesThatFailBesideOthersLoseNothing) {
  MakeShards(16);
  auto store = MustOpen(dir_.path());
  WriteBehindOptions options;
  options.rows_per_collect = 8;
  options.threads_max = 4;
  options.log_bytes_high = 1;
  options.backoff_min = options.backoff_max = absl::Milliseconds(1);
  std::atomic<int> ingests = 0;
  options.before_ingest = [&] {
    return ++ingests % 3 == 0 ? absl::UnavailableError("no sync")
                              : absl::OkStatus();
  };
  const SteadyClock clock;
  auto behind = Start(*store, clock, options);
  for (Lsn lsn = 1; ingests < 20; ++lsn) {
    for (auto& shard : shards_) shard->Write(lsn % 50, lsn);
  }
  EXPECT_TRUE(behind->FlushAll(kPatience).ok());
  behind->Stop();
  ExpectStored(*store);
}

}  // namespace
}  // namespace paramo
