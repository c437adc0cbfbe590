#include "client/core/control/startup_notes.h"

#include <gtest/gtest.h>

namespace paramo::client {
namespace {

TEST(StartupNotesTest, KeepsTheProgressUntilTheServerAnswersOtherwise) {
  StartupNotes notes;
  notes.OnAnswer("a:1", absl::UnavailableError(
                            "cannot reach a server at a:1 (UNAVAILABLE: the "
                            "server is starting: loading rows); is it there?"));
  notes.OnAnswer("b:1", absl::UnavailableError("connection refused"));
  EXPECT_EQ(notes.Text(), "; at a:1 the server is starting: loading rows");
  notes.OnAnswer("a:1", absl::UnavailableError("connection refused"));
  EXPECT_EQ(notes.Text(), "");
}

TEST(StartupNotesTest, AsksAtMostTwiceASecond) {
  StartupNotes notes;
  EXPECT_TRUE(notes.BeginAsking(absl::Seconds(1)));
  EXPECT_FALSE(notes.BeginAsking(absl::Milliseconds(1499)));
  EXPECT_TRUE(notes.BeginAsking(absl::Milliseconds(1500)));
}

}  // namespace
}  // namespace paramo::client
