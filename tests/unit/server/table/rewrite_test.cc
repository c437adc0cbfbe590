// Sweeps rewrite the oldest rows at an even pace, and bound the runs' size.
#include <algorithm>
#include <deque>
#include <numeric>

#include <gtest/gtest.h>

#include "server/table/rewrite/rewrite_pace.h"
#include "tests/unit/server/table/table_scenario.h"

namespace paramo {
namespace {

constexpr uint64_t kPaceMiB = uint64_t{1} << 20;

// The sizes of a table shard's generations, without rows.
class PacedShard {
 public:
  PacedShard(ShardId shard, uint64_t bytes, uint64_t generations)
      : pace_(/*table=*/1, shard),
        bytes_(bytes),
        closed_(generations, {bytes / generations, bytes / generations}) {}

  // Changes a hundredth of the rows: the newest ones, or uniform ones. Returns
  // the bytes that the sweep writes.
  uint64_t Sweep(bool is_uniform, double room_ratio) {
    uint64_t changed = 0;
    for (size_t i = closed_.size(); i-- > 0;) {
      uint64_t& live = closed_[i].live_bytes;
      const uint64_t part =
          is_uniform ? live / 100 : std::min(live, bytes_ / 100 - changed);
      live -= part;
      changed += part;
    }
    const uint64_t planned = pace_.Plan(
        {closed_, run_bytes() + changed, bytes_, changed, room_ratio});
    uint64_t left = planned;
    while (!closed_.empty() && closed_[0].live_bytes <= left) {
      left -= closed_[0].live_bytes;
      closed_.erase(closed_.begin());
    }
    if (left > 0) closed_[0].live_bytes -= left;
    closed_.push_back({changed + planned, changed + planned});
    return changed + planned;
  }

  uint64_t run_bytes() const {
    uint64_t bytes = 0;
    for (const GenerationSize& size : closed_) bytes += size.run_bytes;
    return bytes;
  }

 private:
  RewritePace pace_;
  uint64_t bytes_;
  std::vector<GenerationSize> closed_;
};

struct PaceFigures {
  double writes = 0;  // per changed byte, in the worst pass
  double disk = 0;    // the largest multiple of the rows' size
};

PaceFigures RunPasses(ShardId count, uint64_t bytes, uint64_t generations,
                      bool is_uniform, double room_ratio = 10) {
  std::deque<PacedShard> shards;
  for (ShardId id = 0; id < count; ++id) {
    shards.emplace_back(id, bytes, generations);
  }
  const auto all = static_cast<double>(count * bytes);
  PaceFigures worst;
  for (int pass = 0; pass < 300; ++pass) {
    double written = 0;
    double stored = 0;
    for (PacedShard& shard : shards) {
      written += static_cast<double>(shard.Sweep(is_uniform, room_ratio));
      stored += static_cast<double>(shard.run_bytes());
    }
    worst = {std::max(worst.writes, written / all * 100),
             std::max(worst.disk, stored / all)};
  }
  return worst;
}

TEST(RewritePace, NoPassOverHugeShardsWritesMuchMoreThanHasChanged) {
  for (const bool is_uniform : {false, true}) {
    const PaceFigures worst = RunPasses(8, 12800 * kPaceMiB, 16, is_uniform);
    EXPECT_LT(worst.writes, 3.2) << is_uniform;
    EXPECT_LT(worst.disk, 1.7) << is_uniform;
  }
}

// Together they would write 101 times the changes in one pass. In turns, the
// end of one cycle can overlap the start of the next, which doubles the
// usual 1.83.
TEST(RewritePace, SmallTableShardsTakeTurns) {
  for (const bool is_uniform : {false, true}) {
    const PaceFigures worst = RunPasses(500, 16 * kPaceMiB, 1, is_uniform);
    EXPECT_LT(worst.writes, 5.5) << is_uniform;
    EXPECT_LT(worst.disk, 1.7) << is_uniform;
  }
}

// Erasing rows merges all runs into one.
TEST(RewritePace, OneHugeRunNeverOutgrowsTheRoom) {
  for (const double room : {1.2, 1.7, 2.5}) {
    for (const bool is_uniform : {false, true}) {
      EXPECT_LT(RunPasses(1, 12800 * kPaceMiB, 1, is_uniform, room).disk,
                room + 0.1);
    }
  }
}

// The tags wrap around after 255 generations.
TEST(Rewriting, KeepsEveryRowAndBoundsTheRunsAcrossRestarts) {
  constexpr Key kKeys = 200;
  constexpr int kSweeps = 900;
  TableScenario scenario(MakeConfig(1), /*seed=*/0, /*keys=*/2);
  StoredTable& stored = scenario.stored();
  stored.SetLimited(false);
  BitGen random(1);
  for (Key sweep = 0; sweep < kSweeps; ++sweep) {
    TestPush push = {std::vector<Key>(20), {20, {1.0F}}};
    std::iota(push.keys.begin(), push.keys.end(),
              sweep < 10 ? 20 * sweep : random.Below(kKeys / 2));
    scenario.Append({.push = push});
    const uint64_t before = stored.store().Stats().rows_ingested;
    stored.StoreAll();
    ASSERT_LT(stored.store().Stats().rows_ingested - before, kKeys) << sweep;
    ASSERT_LE(stored.store().Stats().records, 2 * kKeys) << sweep;
    if (sweep == 12 || sweep == 40 || sweep + 1 == kSweeps) {
      stored.Restart();
      ASSERT_EQ(stored.table().Checksum(), scenario.twin().Checksum());
    }
  }
  EXPECT_GT(stored.replacing_sweeps(), 300);
}

// Replay starts after the push that was counted, so it needs the stored count.
TEST(Rewriting, KeepsTheRunOfAPendingKeyThatIsAdmittedDuringTheSweep) {
  TableConfig config = MakeConfig(1);
  config.admit_after = 2;
  TableScenario scenario(config, /*seed=*/0, /*keys=*/2);
  StoredTable& stored = scenario.stored();
  stored.SetLimited(false);
  const TableChange push = {.push = {{0}, {{1}}}};
  scenario.Append(push);
  stored.StoreAll();
  scenario.Append({.push = {{1}, {{1}}}});
  stored.CollectSweep(0);
  scenario.Append(push);
  stored.CollectSweep(10);
  stored.StoreBatch();
  stored.Restart();
  ASSERT_EQ(stored.applied(), 2U);
  scenario.ApplyNext();
  EXPECT_EQ(stored.table().rows(), 1U);
}

}  // namespace
}  // namespace paramo
