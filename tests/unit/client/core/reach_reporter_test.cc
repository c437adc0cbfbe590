#include "client/core/control/reach_reporter.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paramo::client {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::Pair;

TEST(MissedServersTest, ReportsEachFailureOnce) {
  MissedServers missed;
  missed.NoteFailure("a:1", absl::Seconds(10));
  EXPECT_THAT(missed.TakeWaits(), ElementsAre(Pair("a:1", absl::Seconds(0))));
  EXPECT_THAT(missed.TakeWaits(), IsEmpty());
  missed.NoteProbe("a:1", /*answered=*/false, absl::Seconds(13));
  EXPECT_THAT(missed.TakeWaits(), ElementsAre(Pair("a:1", absl::Seconds(3))));
  EXPECT_THAT(missed.TakeWaits(), IsEmpty());
  missed.NoteResponse("a:1");
  EXPECT_TRUE(missed.empty());
}

TEST(MissedServersTest, AProbeDoesNotClearAServerWhoseRequestsFail) {
  MissedServers missed;
  missed.NoteFailure("a:1", absl::Seconds(10));
  missed.NoteProbe("a:1", /*answered=*/true, absl::Seconds(12));
  missed.NoteFailure("a:1", absl::Seconds(14));
  EXPECT_THAT(missed.TakeWaits(), ElementsAre(Pair("a:1", absl::Seconds(4))));
  missed.NoteProbe("a:1", /*answered=*/true, absl::Seconds(20));
  EXPECT_TRUE(missed.empty());
}

}  // namespace
}  // namespace paramo::client
