#include "common/transport/server/broadcast.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "common/base/limits.h"
#include "tests/unit/common/transport/side_testing.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;

std::shared_ptr<RecordedCall> Follow(Broadcast& broadcast, uint64_t after,
                                     bool once = false) {
  auto call = std::make_shared<RecordedCall>();
  broadcast.Follow(call, after, once);
  return call;
}

TEST(Broadcast, SendsWhatIsNewerThanTheClientHas) {
  Broadcast broadcast;
  auto early = Follow(broadcast, 0);
  EXPECT_THAT(early->messages(), IsEmpty());
  broadcast.Publish(3, "three");
  EXPECT_THAT(early->messages(), ElementsAre("three"));
  auto has_it = Follow(broadcast, 3);
  EXPECT_THAT(has_it->messages(), IsEmpty());
  broadcast.Publish(4, "four");
  EXPECT_THAT(has_it->messages(), ElementsAre("four"));
}

TEST(Broadcast, WhoTakesThemSlowlySkipsVersions) {
  Broadcast broadcast;
  auto call = Follow(broadcast, 0);
  broadcast.Publish(1, "one");
  broadcast.Publish(2, "two");
  broadcast.Publish(3, "three");
  EXPECT_THAT(call->messages(), ElementsAre("one"));
  call->Taken();
  EXPECT_THAT(call->messages(), ElementsAre("one", "three"));
  call->Taken();
  EXPECT_THAT(call->messages(), ElementsAre("one", "three"));
}

TEST(Broadcast, OneMessageForWhoWantsOne) {
  Broadcast broadcast;
  auto call = Follow(broadcast, 0, /*once=*/true);
  EXPECT_FALSE(call->status().has_value());
  broadcast.Publish(1, "one");
  EXPECT_THAT(call->messages(), ElementsAre("one"));
  EXPECT_EQ(call->status(), absl::OkStatus());
}

TEST(Broadcast, ClosedUntilTheNextMessage) {
  Broadcast broadcast;
  broadcast.Publish(1, "one");
  auto waits = Follow(broadcast, 1);
  broadcast.Close(absl::UnavailableError("starting"));
  EXPECT_EQ(waits->status(), absl::UnavailableError("starting"));
  EXPECT_EQ(Follow(broadcast, 0)->status(), absl::UnavailableError("starting"));
  broadcast.Publish(2, "two");
  EXPECT_THAT(Follow(broadcast, 0)->messages(), ElementsAre("two"));
}

TEST(Broadcast, AsManyAsTheLimitAndNoMore) {
  Broadcast broadcast;
  auto first = Follow(broadcast, 0);
  for (size_t i = 1; i < kStateWatchersMax; ++i) Follow(broadcast, 0);
  EXPECT_EQ(Follow(broadcast, 0)->status()->code(),
            absl::StatusCode::kResourceExhausted);
  first->Over();
  EXPECT_FALSE(Follow(broadcast, 0)->status().has_value());
  broadcast.Publish(1, "one");
  EXPECT_THAT(first->messages(), IsEmpty());  // it had left
}

}  // namespace
}  // namespace paramo
