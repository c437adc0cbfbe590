#include "common/base/release.h"

#include <gmock/gmock.h>

#include <string>

#include "common/base/build.h"

namespace paramo {
namespace {

using ::testing::AllOf;
using ::testing::EndsWith;
using ::testing::HasSubstr;

TEST(ReleaseTest, ParsesTheBuildsOfServersAndClients) {
  for (const char* build :
       {"paramo 0.10.0", "paramo 0.10.3 a1b2c3d", "paramo client 0.10.0"}) {
    EXPECT_EQ(ParseBuild(build), (Release{0, 10})) << build;
  }
  EXPECT_LT(ParseBuild("paramo 0.9.0"), ParseBuild("paramo 0.10.0"));
}

TEST(ReleaseTest, AcceptsTheBuildOfAnotherProgram) {
  for (const char* build : {"", "paramo", "paramo 0.9", "paramo 0.9.x",
                            "paramo 0.9.0.1", "other 0.9.0"}) {
    EXPECT_FALSE(ParseBuild(build).has_value()) << build;
    EXPECT_TRUE(CheckRelease("a client", build).ok()) << build;
  }
}

TEST(ReleaseTest, AcceptsTheLastReleaseAndLaterOnes) {
  EXPECT_EQ(LastRelease().minor + 1, ThisRelease().minor);
  const std::string last = "paramo " + LastRelease().ToString();
  for (const char* build : {last.c_str(), kBuild, "paramo 99.1.0"}) {
    EXPECT_TRUE(CheckRelease("server 3", build).ok()) << build;
  }
}

TEST(ReleaseTest, RefusesAnOlderReleaseWithItsUpgradeStep) {
  const std::string older =
      Release{LastRelease().major, LastRelease().minor - 1}.ToString();
  const absl::Status server = CheckRelease("server 3", "paramo " + older);
  EXPECT_TRUE(absl::IsFailedPrecondition(server));
  EXPECT_THAT(std::string(server.message()),
              AllOf(HasSubstr("server 3 runs release " + older),
                    EndsWith("stop the cluster and upgrade all processes "
                             "together")));
  const absl::Status client =
      CheckRelease("this process", "paramo client " + older);
  EXPECT_THAT(std::string(client.message()), EndsWith("upgrade the client"));
}

}  // namespace
}  // namespace paramo
