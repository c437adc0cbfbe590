// The registry of a model's versions, in a real directory.
#include <fstream>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/snapshot/repository.h"
#include "common/snapshot/store_layout.h"
#include "common/versions/registry_file.h"
#include "common/versions/retention.h"
#include "gmock/gmock.h"
#include "paramo/v1/manifest.pb.h"
#include "tests/unit/common/blob/hooked_store.h"
#include "tests/unit/common/blob/scratch_directory.h"

namespace paramo::versions {
namespace {

using ::testing::ElementsAre;

Version Named(const std::string& snapshot) {
  Version version;
  version.snapshot = snapshot;
  return version;
}

absl::Status AddTo(const Registry& registry, const std::string& snapshot) {
  const auto add = [&](VersionList& list) {
    return list.Add(Named(snapshot)).status();
  };
  return registry.Update(add).status();
}

absl::Status Point(VersionList& list, const std::string& alias, size_t number) {
  AliasMove move;
  move.alias = alias;
  return list.Promote(absl::StrCat(number), move);
}

class RegistryTest : public testing::Test {
 protected:
  // Adds a version, and stalls before its operation number `stall` while
  // another writer adds `others`.
  absl::Status AddWithStall(const std::string& name, int stall, int others) {
    const Registry slow(std::make_unique<HookedStore>(registry_.store(), [&] {
      if (stall-- != 0) return;
      for (int i = 0; i < others; ++i) ASSERT_TRUE(AddTo(registry_, "o").ok());
    }));
    return AddTo(slow, name);
  }

  int Count(const std::string& snapshot) {
    const VersionList list = registry_.Fetch().value();
    return std::ranges::count_if(list.versions, [&](const auto& entry) {
      return entry.second.snapshot == snapshot;
    });
  }

  ScratchDirectory scratch_;
  const Registry registry_ = Registry::Open(scratch_.path, "shop").value();
};

// 18 changes delete the file that the stalled writer is about to create.
TEST_F(RegistryTest, AChangeTakesEffectOnceWhereverItsWriterStalls) {
  ASSERT_TRUE(AddTo(registry_, "first").ok());
  for (const int others : {1, 18}) {
    for (int stall = 0; stall < 7; ++stall) {
      const std::string name = absl::StrCat(others, "-", stall);
      ASSERT_TRUE(AddWithStall(name, stall, others).ok());
      EXPECT_EQ(Count(name), 1) << name;
    }
  }
  EXPECT_EQ(Count("o"), 7 * (1 + 18));
  EXPECT_EQ(registry_.store().List("registry")->size(), 16u);
}

TEST_F(RegistryTest, AWriterThatCannotLearnItsOutcomeDoesNotRepeat) {
  EXPECT_TRUE(absl::IsUnavailable(AddWithStall("slow", 2, 256)));
  EXPECT_EQ(Count("slow"), 1);
}

TEST_F(RegistryTest, ADamagedOrNewerFileStopsReadersAndWriters) {
  ASSERT_TRUE(AddTo(registry_, "first").ok());
  BlobStore& store = registry_.store();
  std::string bytes = store.Get("registry/0000000000000001", 1000).value();
  bytes[bytes.find("first")] = 'w';
  const std::string path = store.UrlOf("registry/0000000000000002");
  std::ofstream(path) << bytes;
  EXPECT_TRUE(absl::IsDataLoss(AddTo(registry_, "second")));
  EXPECT_THAT(ToString(registry_.Fetch().status()), testing::HasSubstr(path));
  std::ofstream(path) << SealRegistryJson(R"({"format": 2})");
  EXPECT_TRUE(absl::IsFailedPrecondition(AddTo(registry_, "second")));
}

TEST_F(RegistryTest, AReaderDownloadsEachFileOnce) {
  int operations = 0;
  const Registry reader(
      std::make_unique<HookedStore>(registry_.store(), [&] { ++operations; }));
  ASSERT_TRUE(AddTo(registry_, "first").ok());
  for (int i = 0; i < 5; ++i) ASSERT_TRUE(reader.Fetch().ok());
  EXPECT_EQ(operations, 5 + 2);  // the listings, one Size and one Read

  // Another file takes the name of the one that the reader has.
  ASSERT_TRUE(registry_.store().Delete("registry/0000000000000001").ok());
  ASSERT_TRUE(AddTo(registry_, "another-than-the-first").ok());
  EXPECT_EQ(reader.Resolve("1").value().snapshot, "another-than-the-first");
}

TEST_F(RegistryTest, AnyModelNameStaysInsideTheStore) {
  EXPECT_EQ(Registry::UrlOf("s3://b/p/", "a.b").value(), "s3://b/p/models/a.b");
  EXPECT_THAT(Registry::UrlOf("/s", "../My Model").value(),
              testing::MatchesRegex("/s/models/_[0-9a-f]{16}"));
}

TEST_F(RegistryTest, DeletesOnlyOldSnapshotsOfKilledPublishers) {
  const absl::Time now = absl::FromUnixSeconds(1'000'000'000);
  const absl::Time old = now - 2 * kPublishTimeMax - absl::Seconds(1);
  const std::string used = MakeSnapshotName(old);
  const std::string recent = MakeSnapshotName(now - kPublishTimeMax);
  const SnapshotRepository repository(registry_.store());
  for (const auto& name :
       {used, recent, MakeSnapshotName(old), std::string("by-hand")}) {
    v1::Manifest manifest;
    manifest.set_name(name);
    manifest.set_id(1);
    ASSERT_TRUE(registry_.store()
                    .Put(ManifestKey(name), EncodeManifest(manifest))
                    .ok());
    ASSERT_TRUE(repository.SetPinned(name, true).ok());
  }
  ASSERT_TRUE(AddTo(registry_, used).ok());
  EXPECT_EQ(DeleteUnusedSnapshots(registry_, {}, {now, /*agreed=*/false}),
            absl::OkStatus());
  EXPECT_EQ(repository.Names()->size(), 4u);  // this host may be ahead
  EXPECT_EQ(DeleteUnusedSnapshots(registry_, {}, {now, /*agreed=*/true}),
            absl::OkStatus());
  EXPECT_THAT(*repository.Names(), ElementsAre("by-hand", used, recent));
}

TEST(VersionList, ARollbackSkipsDeletedVersions) {
  VersionList list;
  for (int i = 0; i < 4; ++i) ASSERT_TRUE(list.Add({}).ok());
  for (const int n : {4, 2, 1, 2, 3, 3}) ASSERT_TRUE(Point(list, "a", n).ok());
  list.keep = 1;
  EXPECT_EQ(list.Expire().size(), 1u);
  EXPECT_THAT(list.aliases["a"], ElementsAre(4, 2, 3));
}

TEST(VersionList, EnforcesItsLimits) {
  VersionList list;
  for (size_t i = 0; i < kVersionsMax; ++i) ASSERT_TRUE(list.Add({}).ok());
  EXPECT_TRUE(absl::IsResourceExhausted(list.Add({}).status()));
  for (size_t i = 0; i <= kHistoryMax; ++i) {
    ASSERT_TRUE(Point(list, absl::StrCat("a", i % kAliasesMax), i + 1).ok());
  }
  EXPECT_EQ(list.history.size(), kHistoryMax);
  EXPECT_TRUE(absl::IsResourceExhausted(Point(list, "b", 1)));
  std::map<std::string, double> metrics;
  for (size_t i = 0; i < kMetricsMax; ++i) metrics[absl::StrCat(i)] = 0;
  EXPECT_TRUE(CheckAnnotations(metrics, std::string(kNotesBytesMax, 'x')).ok());
  metrics["more"] = 0;
  EXPECT_FALSE(CheckAnnotations(metrics, "").ok());
  const std::string name(kMetricNameBytesMax + 1, 'x');
  EXPECT_FALSE(CheckAnnotations({{name, 0}}, "").ok());
}

}  // namespace
}  // namespace paramo::versions
