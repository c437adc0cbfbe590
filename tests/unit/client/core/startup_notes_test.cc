#include "client/core/control/startup_notes.h"

#include <gtest/gtest.h>

#include "paramo/v1/cluster.pb.h"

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

TEST(StartupNotesTest, AsksOnlyTheServersThatAShardWaitsFor) {
  v1::ClusterState state;
  for (uint32_t id = 1; id <= 64; ++id) {
    v1::Server& server = *state.add_servers();
    server.set_id(id);
    server.set_address(std::to_string(id));
    server.set_status(id == 9 ? v1::SERVER_STATUS_DOWN : v1::SERVER_STATUS_UP);
    v1::Shard& shard = *state.add_shards();
    shard.set_primary(id == 5 ? 0 : id);
    shard.add_in_sync()->set_server(id);
    shard.add_in_sync()->set_server(id % 64 + 1);
  }
  StartupNotes notes;
  notes.OnAnswer("1", absl::UnavailableError("the server is starting: old"));
  EXPECT_EQ(notes.ChooseServers(state), (std::set<std::string>{"5", "6", "9"}));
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
