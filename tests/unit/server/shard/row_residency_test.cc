#include "server/shard/rows/row_residency.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <functional>
#include <memory>
#include <vector>

#include "absl/types/span.h"
#include "tests/unit/server/shard/cold_test_util.h"
#include "tests/unit/server/shard/state_fixture.h"

namespace paramo {
namespace {

// The table may keep one row in memory. It begins with ten dirty rows.
class RowResidencyTest : public TransferFixture {
 protected:
  RowResidencyTest() {
    SetBudget(primary_, 1);
    primary_.Apply();
    Follow();
    residency_.TableChanged(kTable, /*serving=*/false);
    Push(primary_.Header(), keys_, 1);
    Follow();
    residency_.RecordApplied();
    port_.SetStore(
        [this](const ColdTables& rows) { return primary_.ReadStored(rows); });
    port_.HoldFetches();

    pull_.is_pull = true;
    pull_.data = std::make_shared<RequestData>();
    pull_.data->keys = keys_;
    pull_.keys = absl::MakeSpan(pull_.data->keys);
    pull_.deadline = absl::Seconds(5);
    pull_.parts.emplace_back().entry.table = kTable;
    pull_.parts[0].keys = pull_.keys;
  }

  // The primary's harness has the map that serves as the store.
  void StoreAndEvict() {
    ShardFlush rows;
    flush_.BeginSweep(state_.applied(), "", {});
    flush_.CollectSweep(keys_.size() + 1, rows);
    flush_.Started(rows);
    primary_.Store(rows);
    flush_.Finished({rows, /*was_stored=*/true});
    residency_.NoteFlush();
    residency_.KeepBudgets();
  }

  void StartColdPull() {
    StoreAndEvict();
    const TablePart* lost = nullptr;
    ASSERT_FALSE(
        residency_.HoldPulledRows(pull_, /*waited=*/false, lost).refused());
    ASSERT_GT(pull_.fetch, 0U);
    residency_.Wait(&pull_);
  }

  absl::StatusOr<bool> NextIsReady() {
    return residency_.Ready(NextRecord(), nullptr, /*replaying=*/false);
  }
  size_t Resident() { return state_.tables().Find(kTable)->resident_rows(); }

  Strand strand_;
  std::function<void()> on_resume_ = [] {};
  std::vector<SectionTask*> resumed_;
  RowResidency residency_{
      state_,
      {.shard_count = kShardCount,
       .clock = clock_,
       .counters = counters_,
       .store = nullptr,
       .memory = nullptr,
       .port = port_,
       .strand = strand_,
       .parking = parking_,
       .checkpoints = transfer_,
       .refuse = refuse_,
       .is_stopped = [this] { return replica_.role() == Role::kStopped; },
       .resume_records = [this] { on_resume_(); },
       .resume_request =
           [this](SectionTask* task) { resumed_.push_back(task); },
       .on_change = [this] { residency_.KeepBudgets(); }}};
  SectionTask pull_{nullptr};
};

TEST_F(RowResidencyTest, EvictsRowsOnlyAfterTheyAreStored) {
  residency_.KeepBudgets();
  EXPECT_EQ(Resident(), keys_.size());
  EXPECT_EQ(residency_.flush_need(), FlushNeed::kUrgent);
  StoreAndEvict();
  EXPECT_LE(Resident(), 1U);
  EXPECT_EQ(residency_.flush_need(), FlushNeed::kNone);
}

TEST_F(RowResidencyTest, APullResumesWhileAllItsRowsAreInMemory) {
  StartColdPull();
  size_t resident = 0;
  on_resume_ = [&] { resident = Resident(); };
  EXPECT_THAT(resumed_, testing::IsEmpty());
  port_.GoFetches();
  EXPECT_THAT(resumed_, testing::ElementsAre(&pull_));
  EXPECT_EQ(resident, keys_.size());
  EXPECT_EQ(parked_.load(), 0U);
}

TEST_F(RowResidencyTest, AWaitingPullTimesOut) {
  StartColdPull();
  residency_.Expire(absl::Seconds(4));
  EXPECT_TRUE(refusals_.empty());
  residency_.Expire(absl::Seconds(5));
  ASSERT_EQ(refusals_.size(), 1U);
  EXPECT_EQ(refusals_[0].reason, wire::Reason::kDeadline);
}

TEST_F(RowResidencyTest, ReplacingTheStateRefusesPullsAndAbandonsFetches) {
  StartColdPull();
  pull_.ReleaseRows();
  on_resume_ = [] { ADD_FAILURE(); };
  ASSERT_TRUE(residency_.ReplaceState({}, {}).ok());
  port_.GoFetches();
  ASSERT_EQ(refusals_.size(), 1U);
  EXPECT_EQ(refusals_[0].reason, wire::Reason::kWrongEpoch);
  EXPECT_TRUE(residency_.evictor().budgeted().empty());
}

TEST_F(RowResidencyTest, ARecordWaitsForItsEvictedRows) {
  StoreAndEvict();
  Push(primary_.Header(), keys_, 2);
  EXPECT_EQ(NextIsReady(), absl::StatusOr<bool>(false));
  on_resume_ = [&] {
    ASSERT_EQ(NextIsReady(), absl::StatusOr<bool>(true));
    Follow();
    residency_.RecordApplied();
  };
  port_.GoFetches();
  EXPECT_EQ(ValueOf(keys_[0]), -3);
}

TEST_F(RowResidencyTest, ARecordWhoseRowIsLostIsAnError) {
  StoreAndEvict();
  Push(primary_.Header(), keys_, 2);
  for (const Key key : keys_) primary_.LoseRow(key);
  absl::StatusOr<bool> ready = NextIsReady();
  on_resume_ = [&] { ready = NextIsReady(); };
  port_.GoFetches();
  EXPECT_TRUE(absl::IsDataLoss(ready.status()));
}

TEST_F(RowResidencyTest, ARecordWaitsUntilAnInstallationEnds) {
  Push(primary_.Header(), keys_, 2);
  ASSERT_TRUE(transfer_.BeginInstall(config_.history, config_.epoch).ok());
  EXPECT_EQ(NextIsReady(), absl::StatusOr<bool>(false));
  int resumes = 0;
  on_resume_ = [&] { ++resumes; };
  residency_.KeepBudgets();
  EXPECT_EQ(resumes, 0);
  EXPECT_EQ(residency_.flush_need(), FlushNeed::kNone);
  transfer_.AbortInstall();
  residency_.KeepBudgets();
  EXPECT_EQ(resumes, 1);
  EXPECT_EQ(NextIsReady(), absl::StatusOr<bool>(true));
}

}  // namespace
}  // namespace paramo
