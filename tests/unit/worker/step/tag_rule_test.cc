#include "worker/step/uses/tag_rule.h"

#include <gtest/gtest.h>

#include <vector>

namespace paramo {
namespace {

struct TagCase {
  TagRule rule;
  KeyUses uses;
};

// Includes equal counts, and counts whose sum rounds to one of them.
std::vector<TagCase> ListTagCases() {
  std::vector<TagCase> cases;
  for (const bool adds : {false, true}) {
    for (const float now : {1.0f, 2.0f, 5.0f, 1e9f}) {
      for (const float earlier : {0.0f, 1.0f, 2.0f, 5.0000005f, 1e9f}) {
        cases.push_back({{adds}, {now, earlier, 0}});
      }
    }
  }
  return cases;
}

TEST(TagRule, AKeptRowCountsTheJobOnceAndCanBeUndone) {
  for (const auto& [rule, uses] : ListTagCases()) {
    const float tag = rule.Apply(uses, uses.earlier);
    EXPECT_EQ(tag, uses.now + (rule.adds ? uses.earlier : 0));
    EXPECT_EQ(rule.Apply(uses, tag), tag);
    EXPECT_EQ(rule.HasKeptRow(uses, tag), uses.earlier > 0);
    EXPECT_EQ(rule.Undo(uses, tag), uses.earlier);
    EXPECT_EQ(rule.Undo(uses, uses.earlier), uses.earlier);
  }
}

TEST(TagRule, ADeletedRowNeverGetsItsHistoryBack) {
  for (const auto& [rule, uses] : ListTagCases()) {
    const float tag = rule.Apply(uses, /*tag=*/0);
    EXPECT_FLOAT_EQ(tag, uses.now);
    EXPECT_EQ(rule.Apply(uses, tag), tag);
    EXPECT_FALSE(rule.HasKeptRow(uses, 0));
    EXPECT_FALSE(rule.HasKeptRow(uses, tag));
    EXPECT_EQ(rule.Undo(uses, tag), 0);
    EXPECT_EQ(rule.Undo(uses, /*tag=*/0), 0);
  }
}

}  // namespace
}  // namespace paramo
