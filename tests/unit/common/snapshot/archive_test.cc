// A registry with many versions, and what its changes cost.
#include <random>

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

constexpr absl::Time kToday = absl::FromUnixSeconds(1'000'000'000);

bool Never(const VersionList&) { return false; }

// One more version, which becomes that of the alias.
absl::Status AddAndPromote(VersionList& list) {
  Version version;
  version.snapshot = absl::StrCat("s", list.last_number + 1);
  PARAMO_RETURN_IF_ERROR(list.Add(version).status());
  AliasMove move;
  move.alias = "production";
  return list.Promote("latest", move);
}

std::string Text(const VersionList& list) {
  return EncodeRegistryFile({.commits = {}, .list = list});
}

class ArchiveTest : public testing::Test {
 protected:
  // Applies `change` to the registry and to `expected_`.
  void Change(Registry::Change change, Registry::NeedsAll needs_all = Never) {
    ASSERT_EQ(change(expected_), absl::OkStatus());
    ASSERT_EQ(registry_.Update(change, needs_all).status(), absl::OkStatus());
  }
  void AddDays(int days, int at_once = 1) {
    for (int day = 0; day < days; day += at_once) {
      Change([&](VersionList& list) {
        absl::Status status;
        for (int i = 0; i < at_once; ++i) status.Update(AddAndPromote(list));
        return status;
      });
    }
  }
  void ExpectComplete() {
    const auto all = registry_.Fetch();
    ASSERT_EQ(all.status(), absl::OkStatus());
    EXPECT_TRUE(Text(*all) == Text(expected_));
    EXPECT_EQ(registry_.FetchRecent()->count(), expected_.versions.size());
  }
  // Changes the registry as release 0.5.0 does, which drops the key `archive`.
  void ChangeAsReleased(Registry::Change change) {
    const std::string key = store_.List("registry")->back().key;
    RegistryFile file = *DecodeRegistryFile(*store_.Get(key, 1 << 20));
    file.index.reset();
    file.commits.push_back(1);
    ASSERT_TRUE(change(file.list).ok() && change(expected_).ok());
    const auto next = absl::Hex(IdInKey(key, 1) + 1, absl::kZeroPad16);
    ASSERT_TRUE(
        store_.Put(absl::StrCat("registry/", next), EncodeRegistryFile(file))
            .ok());
  }

  ScratchDirectory scratch_;
  const Registry registry_ = Registry::Open(scratch_.path, "shop").value();
  BlobStore& store_ = registry_.store();
  VersionList expected_;
};

TEST_F(ArchiveTest, AChangeCostsTheSameAfter10000Versions) {
  // The store's operations and the largest registry file in 16 days.
  const auto measure = [&] {
    std::pair<int, uint64_t> cost;
    const Registry counted(
        std::make_unique<HookedStore>(store_, [&] { ++cost.first; }));
    for (int day = 0; day < 16; ++day) {
      EXPECT_TRUE(counted.Update(AddAndPromote, Never).ok());
      EXPECT_TRUE(AddAndPromote(expected_).ok());
      cost.second = std::max(cost.second, registry_.FetchUsage()->bytes);
    }
    return cost;
  };
  AddDays(48);
  const auto early = measure();
  AddDays(10000, /*at_once=*/1000);
  const auto late = measure();
  EXPECT_LE(late.first, early.first);
  EXPECT_LT(late.second, early.second + 2000);  // longer numbers; commit ids
  ExpectComplete();
  EXPECT_EQ(registry_.Resolve("3").value().snapshot, "s3");
}

TEST_F(ArchiveTest, MergesSmallPages) {
  AddDays(16 * 40, /*at_once=*/16);
  ExpectComplete();
  EXPECT_LT(store_.List("archive")->size(), 16u);
}

TEST_F(ArchiveTest, RandomChangesGiveTheListThatOneFileWould) {
  const uint64_t seed = std::random_device()();
  SCOPED_TRACE(seed);
  std::mt19937_64 random(seed);
  AddDays(60, /*at_once=*/20);
  for (int step = 0; step < 60; ++step) {
    AliasMove move;
    move.alias = "production";
    const std::string number =
        absl::StrCat(std::next(expected_.versions.begin(),
                               random() % expected_.versions.size())
                         ->first);
    if (const int kind = random() % 10; kind < 4) {
      AddDays(10, /*at_once=*/10);
    } else if (kind < 6) {
      Change([&](VersionList& list) { return list.Promote(number, move); },
             [&](const VersionList& list) { return list.MayLack(number); });
    } else if (kind < 9 && expected_.aliases[move.alias].size() > 1) {
      Change([&](VersionList& list) { return list.RollBack(move); },
             [](const VersionList& list) { return list.lacks_versions(); });
    } else {
      const uint32_t keep = 20 + random() % 100;
      Change(
          [&](VersionList& list) {
            list.keep = keep;
            list.Expire();
            list.keep = 0;
            return absl::OkStatus();
          },
          [](const VersionList&) { return true; });
    }
    ExpectComplete();
  }
}

TEST_F(ArchiveTest, WithRetentionOnlyTheLastHistoryIsKept) {
  for (int turn = 0; turn < 30; ++turn) {
    Change([](VersionList& list) {
      for (int day = 0; day < 100; ++day) AddAndPromote(list).IgnoreError();
      list.keep = 3;
      list.Expire();
      return absl::OkStatus();
    });
  }
  ExpectComplete();
  EXPECT_FALSE(registry_.FetchRecent()->lacks_versions());
  EXPECT_LE(store_.List("archive")->size(), kHistoryMax / 100 + 4);
}

TEST_F(ArchiveTest, AChangeTakesEffectOnceWhereverItsWriterStalls) {
  const auto add_16 = [](VersionList& list) {
    for (int day = 0; day < 16; ++day) AddAndPromote(list).IgnoreError();
    return absl::OkStatus();
  };
  AddDays(48, /*at_once=*/16);
  for (int stall = 0, steps = 1; stall < steps; ++stall) {
    steps = 0;
    const Registry slow(std::make_unique<HookedStore>(store_, [&] {
      if (steps++ == stall) AddDays(48, /*at_once=*/16);
    }));
    ASSERT_EQ(slow.Update(add_16, Never).status(), absl::OkStatus());
    ASSERT_TRUE(add_16(expected_).ok());
    ExpectComplete();
    steps = std::min(steps, 16);
  }
}

TEST_F(ArchiveTest, SurvivesAChangeByAnEarlierRelease) {
  AddDays(96, /*at_once=*/16);
  // A killed writer has left an index.
  ASSERT_TRUE(store_
                  .Put("archive/0000000000000007-0000000000000009.index",
                       EncodeRegistryFile({}))
                  .ok());
  ChangeAsReleased(AddAndPromote);
  ExpectComplete();
  AddDays(32, /*at_once=*/16);
  ExpectComplete();
}

TEST_F(ArchiveTest, KeepsTheSnapshotOfAnArchivedVersionWithADot) {
  v1::Manifest old;
  old.set_name("version-20200101-000000.0123456789abcdef");
  old.set_id(1);
  ASSERT_TRUE(store_.Put(ManifestKey(old.name()), EncodeManifest(old)).ok());
  Change([&](VersionList& list) {
    Version version;
    version.snapshot = old.name();
    return list.Add(version).status();
  });
  AddDays(48, /*at_once=*/16);
  EXPECT_FALSE(registry_.FetchRecent()->versions.contains(1));
  EXPECT_TRUE(DeleteUnusedSnapshots(registry_, {}, {kToday, true}).ok());
  EXPECT_THAT(*SnapshotRepository(store_).Names(),
              testing::ElementsAre(old.name()));
}

TEST_F(ArchiveTest, DeletingTheNewestFileUndoesAChangeOfTheArchive) {
  AddDays(64, /*at_once=*/16);
  ASSERT_TRUE(registry_.Update(AddAndPromote).ok());
  ASSERT_TRUE(store_.Delete(store_.List("registry")->back().key).ok());
  ExpectComplete();
}

TEST_F(ArchiveTest, AMissingPageIsNamedAndSparesTheRecentVersions) {
  AddDays(48, /*at_once=*/48);
  const std::string page = store_.List("archive")->back().key;
  ASSERT_TRUE(store_.Delete(page).ok());
  const absl::Status status = registry_.Fetch().status();
  EXPECT_TRUE(absl::IsDataLoss(status));
  EXPECT_THAT(ToString(status), testing::HasSubstr(page));
  EXPECT_EQ(registry_.Resolve("production").value().number, 48u);
}

TEST_F(ArchiveTest, APublishFindsAKilledOneWithoutListingTheSnapshots) {
  AddDays(48, /*at_once=*/48);
  v1::Manifest killed;
  killed.set_name(MakeSnapshotName(kToday));
  killed.set_id(1);
  NotePublish(registry_, killed.name());
  ASSERT_TRUE(
      store_.Put(ManifestKey(killed.name()), EncodeManifest(killed)).ok());
  int operations = 0;
  const Registry counted(
      std::make_unique<HookedStore>(store_, [&] { ++operations; }));
  const VersionList list = *registry_.FetchRecent();
  EXPECT_TRUE(FinishPublish(counted, "s48", list, {}, {kToday, true}).ok());
  EXPECT_EQ(operations, 2);  // its own note, and the list of notes
  const Date later = {kToday + 3 * kPublishTimeMax, /*agreed=*/true};
  EXPECT_TRUE(FinishPublish(registry_, "s48", list, {}, later).ok());
  EXPECT_THAT(*SnapshotRepository(store_).Names(), testing::IsEmpty());
  EXPECT_THAT(*store_.List("publishing"), testing::IsEmpty());
}

}  // namespace
}  // namespace paramo::versions
