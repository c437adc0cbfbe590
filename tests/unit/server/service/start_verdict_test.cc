#include "server/service/startup/start_verdict.h"

#include <vector>

#include "gtest/gtest.h"

namespace paramo {
namespace {

TEST(StartVerdictTest, FollowsFromTheEvidence) {
  using enum FormerIncarnation::Kept;
  const FormerIncarnation older = {5, kLogged};
  const std::vector<FormerIncarnation> logged = {older, {7, kLogged}};
  const std::vector<FormerIncarnation> synced = {older, {7, kSynced}};
  const StartVerdict kept = {.keeps_incarnation = true, .former = {older}};
  const struct {
    const char* name;
    StartEvidence evidence;
    StartVerdict verdict;
  } cases[] = {
      {"clean stop",
       {.stopped_cleanly = true, .has_replicated_table = true},
       kept},
      {"kill", {.kept_unsynced_writes = true}, kept},
      {"power loss with synced tables", {.all_tables_are_synced = true}, kept},
      {"power loss", {}, {.former = synced}},
      {"kill with a replicated table",
       {.kept_unsynced_writes = true, .has_replicated_table = true},
       {.former = logged}},
      {"clean stop with unlogged payloads",
       {.stopped_cleanly = true, .lacks_payloads = true},
       {.former = logged}},
      {"damaged rows",
       {.stopped_cleanly = true, .has_damaged_shards = true},
       {.continues = 7, .stored_continues = 7, .former = logged}},
      {"second start before a registration",
       {.continues = 5, .stopped_cleanly = true, .has_damaged_shards = true},
       {.continues = 5, .stored_continues = 5, .former = logged}},
      {"power loss and damage",
       {.continues = 5, .has_damaged_shards = true},
       {.former = synced}},
      {"corruption of known shards",
       {.stopped_cleanly = true,
        .log_is_corrupt = true,
        .has_damaged_shards = true},
       {.continues = 7, .former = logged}},
      {"other corruption",
       {.stopped_cleanly = true, .log_is_corrupt = true},
       {.continues = 7}},
      {"restored copy", {.stopped_cleanly = true, .restored = true}, {}},
  };
  for (const auto& one : cases) {
    SCOPED_TRACE(one.name);
    StartEvidence evidence = one.evidence;
    evidence.incarnation = 7;
    evidence.former = {older};
    const StartVerdict verdict = JudgeStart(evidence);
    EXPECT_EQ(verdict.keeps_incarnation, one.verdict.keeps_incarnation);
    EXPECT_EQ(verdict.continues, one.verdict.continues);
    EXPECT_EQ(verdict.stored_continues, one.verdict.stored_continues);
    EXPECT_EQ(verdict.former, one.verdict.former);
    EXPECT_EQ(verdict.warning.empty(), verdict.keeps_incarnation);
  }
}

TEST(StartVerdictTest, ACrashLoopKeepsTheIncarnationThatIsInSync) {
  StartEvidence evidence = {.in_sync = {3}};
  while (++evidence.incarnation <= 100) {
    evidence.former = JudgeStart(evidence).former;
  }
  ASSERT_EQ(evidence.former.size(), 17u);
  EXPECT_EQ(evidence.former[0].incarnation, 3u);
  EXPECT_EQ(evidence.former[1].incarnation, 85u);
  EXPECT_EQ(evidence.former[16].incarnation, 100u);
}

}  // namespace
}  // namespace paramo
