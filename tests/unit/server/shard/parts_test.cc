// The classes that own a shard's state, each without a Shard.
#include <gtest/gtest.h>

#include "server/shard/rows/flush_progress.h"
#include "server/shard/sessions/session_table.h"

namespace paramo {
namespace {

class ShardPartsTest : public ::testing::Test {
 protected:
  FakeClock clock_;
  Calendar calendar_{clock_};
  MetricsRegistry metrics_;
  ShardCounters counters_{metrics_};
};

TEST_F(ShardPartsTest, LogIsReleasedOnlyWhenStoredAndNotNeededByAPeer) {
  ShardTables tables(0, calendar_, counters_);
  FlushProgress progress(tables);
  progress.RecordApplied(100);
  for (const bool stored : {false, true}) {
    progress.BeginSweep(7, "state", {});
    ShardFlush flush;
    progress.CollectSweep(1, flush);
    progress.Started(flush);
    EXPECT_EQ(progress.Finished({flush, stored}), stored);
    EXPECT_EQ(progress.unstored_log_bytes(), stored ? 0u : 100u);
    EXPECT_EQ(progress.ReleasableLsn(/*needed=*/5, 0), stored ? 4u : 0u);
  }
  EXPECT_EQ(progress.ReleasableLsn(/*needed=*/20, 0), 7u);
}

TEST_F(ShardPartsTest, NewerSessionEpochRefusesHeldPushes) {
  wire::Reason reason = wire::Reason::kNone;
  SessionTable::Options options;
  options.refuse = [&](SectionTask*, const Refusal& refusal) {
    reason = refusal.reason;
  };
  SessionTable sessions(options, counters_);
  SectionTask push(nullptr);
  push.section.header = {.session = 5, .session_epoch = 1, .seq = 2};
  sessions.Hold(&push, sessions.GateOf(push.header()), absl::ZeroDuration());

  sessions.GateOf({.session = 5, .session_epoch = 2, .seq = 1});
  EXPECT_EQ(reason, wire::Reason::kSessionFenced);
  EXPECT_TRUE(sessions.Check(push.header()).refused());
}

}  // namespace
}  // namespace paramo
