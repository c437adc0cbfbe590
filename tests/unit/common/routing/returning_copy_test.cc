#include "common/routing/returning_copy.h"

#include <gtest/gtest.h>

#include <fstream>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "absl/strings/str_split.h"
#include "tests/paths.h"

namespace paramo {
namespace {

using enum LossCause;

// Each primary began term 7 after record 20 of epoch 4.
constexpr UncheckedTakeover kProven[] = {{7, 20, 4, false}};
constexpr UncheckedTakeover kUnproven[] = {{7, 20, 4, true}};
constexpr UncheckedTakeover kOfRelease9[] = {{7, 20}};
constexpr ShardKnowledge kAfterProven = {.takeovers = kProven};
constexpr ShardKnowledge kAfterUnproven = {.takeovers = kUnproven};
// Record 40 of epoch 4 is committed, and record 30 is synced.
constexpr ShardKnowledge kAt40 = {.term = 7, .committed = {1, 4, 40, 30}};

struct Example {
  const char* name;  // of the case that must apply
  ReturningCopy copy;
  ShardKnowledge shard;
};

ReturningCopy Member(Lsn last, std::optional<LossCause> claimed = {}) {
  return {.is_in_sync = true, .claimed_loss = claimed, .end = {4, last}};
}

template <typename Value, typename Field>
Value With(Value value, Field Value::* field, Field content) {
  value.*field = content;
  return value;
}

std::vector<Example> ListExamples() {
  using Copy = ReturningCopy;
  const Copy running = With(Member(41), &Copy::is_confirmed, true);
  const Copy objecting = With(running, &Copy::conflicts, true);
  const Copy final = With(Member(40), &Copy::has_final_files, true);
  const auto alone = With(kAt40, &ShardKnowledge::has_one_replica, true);
  return {
      {"other_history", {.is_of_history = false, .conflicts = true}, {}},
      {"objects_in_time", objecting, kAt40},
      {"conflicting", With(objecting, &Copy::is_confirmed, false), kAt40},
      {"conflicting", With(objecting, &Copy::end, {7, 41}), kAt40},
      {"conflicting", objecting, {.term = 4, .committed = {1, 4, 40}}},
      {"conflicting", {.is_damaged = true, .conflicts = true}, {}},
      {"unreadable", {.is_damaged = true, .committed = {4, 21}}, kAfterProven},
      {"committed_more", {.committed = {4, 21}}, kAfterProven},
      {"committed_more", {.committed = {5, 19}}, kAfterProven},
      {"committed_more", {.committed = {4, 21}}, {.takeovers = kOfRelease9}},
      {"logged_more", {.last_change = {4, 21}}, kAfterUnproven},
      {"logged_more", {.last_change = {5, 19}}, kAfterUnproven},
      // An ordinary failover, and a restart with proof.
      {"superseded", {.last_change = {4, 21}}, {}},
      {"superseded", {.last_change = {4, 21}}, kAfterProven},
      {"superseded", {.last_change = {4, 21}}, {.takeovers = kOfRelease9}},
      // Behind, cut by an earlier takeover, and a follower of this one.
      {"superseded", {.last_change = {4, 20}}, kAfterUnproven},
      {"superseded", {.last_change = {3, 25}}, kAfterUnproven},
      {"superseded", {.committed = {7, 25}}, kAfterUnproven},
      {"superseded", {.last_change = {7, 25}}, kAfterUnproven},
      {"confirmed", running, kAt40},
      {"damaged", With(Member(40, kCrash), &Copy::is_damaged, true), kAt40},
      {"unknown_past", Member(45, kIncompleteCopy), kAt40},
      {"before_erasure", final, With(alone, &ShardKnowledge::erased, {4, 41})},
      {"outdated_alone", Member(39), alone},
      {"outdated", With(final, &Copy::end, {4, 39}), kAt40},
      {"outdated", With(final, &Copy::end, {3, 45}), kAt40},
      {"outdated", Member(39, kCrash), kAt40},
      {"outdated", Member(29, kUnsyncedWrites), kAt40},
      {"outdated", {.is_in_sync = true, .claimed_loss = kCrash}, {}},
      {"lost_unsynced", Member(30, kUnsyncedWrites), kAt40},
      {"lost_memory", Member(40, kCrash), kAt40},
      {"final_files", final, kAt40},
      {"unproven", Member(40), kAt40},
  };
}

TEST(ReturningCopyTest, EveryCaseAppliesToItsExamples) {
  int index = 0;
  for (const Example& example : ListExamples()) {
    EXPECT_EQ(JudgeReturn(example.copy, example.shard).name, example.name)
        << "example " << index;
    ++index;
  }
}

TEST(ReturningCopyTest, TheManualHasTheSameTable) {
  using enum ReturnVerdict;
  const std::map<ReturnVerdict, std::string> words = {
      {kFollows, "Follows"},
      {kIsKept, "Is kept"},
      {kReplacesPrimary, "Replaces the primary"},
      {kLeads, "May lead"},
      {kLeadsUnproven, "May lead without proof"},
      {kLeadsWithLoss, "Leads with data loss"},
      {kReturns, "Returns"},
      {kIsRecoverable, "Is recoverable"},
      {kIsOutdated, "Is outdated"},
      {kWaits, "Waits"}};
  // The cases lie in one array, so their addresses give their order. Each row
  // of the manual therefore needs an example.
  std::set<const ReturnCase*> cases;
  for (const Example& example : ListExamples()) {
    cases.insert(&JudgeReturn(example.copy, example.shard));
  }
  std::vector<std::string> expected;
  expected.reserve(cases.size());
  for (const ReturnCase* one : cases) {
    expected.push_back(std::string(one->name) + ": " + words.at(one->verdict));
  }

  std::ifstream page(test::SourcePath("docs/internals/replication.md"));
  std::string line;
  while (std::getline(page, line) && !line.starts_with("| Case |")) {
  }
  std::getline(page, line);  // the rule below the head
  std::vector<std::string> documented;
  while (std::getline(page, line) && !line.empty()) {
    const std::vector<std::string> cells = absl::StrSplit(line, " | ");
    ASSERT_EQ(cells.size(), 3u) << line;
    const std::vector<std::string> name = absl::StrSplit(cells[0], '`');
    documented.push_back(name.at(1) + ": " +
                         cells[2].substr(0, cells[2].rfind(" |")));
  }
  EXPECT_EQ(documented, expected);
}

}  // namespace
}  // namespace paramo
