#include "common/routing/capabilities.h"

#include <string>
#include <vector>

#include "common/base/build.h"
#include "gmock/gmock.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

using testing::ElementsAre;
using testing::IsEmpty;
using enum Capability;

const std::vector<Capability> kAll = {kRowLifecycle, kBundles, k16BitStorage,
                                      kUncorrectedAdam};

std::vector<Capability> CapabilitiesOf(
    const std::string& build, const std::vector<std::string>& names = {}) {
  v1::Server server;
  server.set_build(build);
  for (const std::string& name : names) server.add_capabilities(name);
  std::vector<Capability> found;
  for (const Capability capability : kAll) {
    if (HasCapability(server, capability)) found.push_back(capability);
  }
  return found;
}

TEST(CapabilitiesTest, ABuildWithoutAListCountsAsTheReleaseBeforeIt) {
  for (const char* build : {"paramo 0.0.9", "paramo 0.1.0", "paramo 0.1.12"}) {
    EXPECT_THAT(CapabilitiesOf(build), IsEmpty()) << build;
  }
  for (const char* build :
       {"paramo 0.2.0", "paramo 0.2.1", "paramo 0.2.0 a1b2c3d"}) {
    EXPECT_THAT(CapabilitiesOf(build), ElementsAre(kRowLifecycle)) << build;
  }
  for (const char* build :
       {"paramo 0.3.0", "paramo 0.10.0", "paramo 1.0.0", kBuild}) {
    EXPECT_EQ(CapabilitiesOf(build), kAll) << build;
  }
}

TEST(CapabilitiesTest, AnUnparsableBuildHasNone) {
  for (const char* build :
       {"", "paramo", "paramo 1", "paramo 1.0", "paramo 1.0.0.0", "other 1.0.0",
        "paramo 1.x.0", "paramo -1.0.0", "paramo 99999999999.0.0"}) {
    EXPECT_THAT(CapabilitiesOf(build), IsEmpty()) << build;
  }
}

TEST(CapabilitiesTest, AListOverridesTheBuild) {
  EXPECT_THAT(CapabilitiesOf("paramo 9.0.0", {"unknown", "bundles"}),
              ElementsAre(kBundles));
  EXPECT_EQ(CapabilitiesOf("custom", AdvertisedCapabilities()), kAll);
}

TEST(CapabilitiesTest, AdvertisesTheNamesThatOtherReleasesExpect) {
  EXPECT_THAT(
      AdvertisedCapabilities(),
      testing::IsSupersetOf({"row_lifecycle", "bundles", "16_bit_storage",
                             "uncorrected_adam", "table_copies", "refresh",
                             "search_filters"}));
}

}  // namespace
}  // namespace paramo
