#include "common/snapshot/repository.h"

#include <fstream>
#include <functional>
#include <future>

#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/blob/directory_store.h"
#include "common/blob/interruptible_store.h"
#include "common/snapshot/garbage_collector.h"
#include "common/snapshot/store_layout.h"
#include "gmock/gmock.h"
#include "paramo/v1/manifest.pb.h"
#include "tests/unit/common/blob/hooked_store.h"
#include "tests/unit/common/blob/scratch_directory.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

constexpr Date kNow = {absl::FromUnixSeconds(1'000'000'000), /*agreed=*/true};
constexpr uint64_t kCluster = 7;

Date After(absl::Duration time) { return {kNow.time + time, /*agreed=*/true}; }

// Attempt `id` of a cluster. A `writer` other than 1 is a copy of the cluster,
// made after attempt 1.
Lineage LineageAt(uint64_t id, uint64_t cluster, uint64_t writer) {
  Lineage lineage = {cluster, writer, {{1, 1}}, kNow.time, {1}};
  if (writer != 1) lineage.writers.push_back(writer);
  lineage.last_sequence[writer] = id;
  return lineage;
}

// Begins snapshot `id` and adds a layer of one row to its parent's layers.
absl::StatusOr<v1::Manifest> Prepare(BlobStore& store, uint64_t id,
                                     uint64_t cluster = kCluster,
                                     uint64_t writer_id = 1) {
  const std::string name = absl::StrCat("s", id);
  PARAMO_ASSIGN_OR_RETURN(
      const auto parent,
      SnapshotRepository(store).Begin(
          {name, id, LineageAt(id, cluster, writer_id), true, kNow}));
  v1::Manifest manifest = parent.value_or(v1::Manifest());
  manifest.set_name(name);
  manifest.set_id(id);
  manifest.set_cluster_id(cluster);
  manifest.set_created_unix_ms(id);
  manifest.set_writer_id(writer_id);
  manifest.set_sequence(id);
  manifest.set_parent(parent ? parent->name() : "");
  auto& table = parent ? *manifest.mutable_tables(0) : *manifest.add_tables();
  table.mutable_spec()->set_name("t");
  table.mutable_spec()->set_dim(1);
  ChunkWriter writer(store, id, RowRecordBytes(1, 0));
  PARAMO_RETURN_IF_ERROR(writer.Append(std::string(RowRecordBytes(1, 0), 'x')));
  PARAMO_ASSIGN_OR_RETURN(const auto chunks, writer.Finish());
  v1::ManifestLayer& layer = *table.add_layers();
  layer.set_snapshot_id(id);
  ToProto(chunks.at(0), layer.add_rows());
  return manifest;
}

absl::Status Take(BlobStore& store, uint64_t id, uint64_t writer_id = 1) {
  PARAMO_ASSIGN_OR_RETURN(const auto manifest,
                          Prepare(store, id, kCluster, writer_id));
  return SnapshotRepository(store).Commit(manifest);
}

class RepositoryTest : public testing::Test {
 protected:
  using Action = std::function<void(BlobStore&)>;

  // Returns the snapshots' names after checking that their chunks exist.
  std::vector<std::string> CompleteSnapshots() {
    std::vector<std::string> names = repository_.Names().value();
    for (const std::string& name : names) {
      for (const Chunk& chunk : AllChunks(repository_.Load(name).value())) {
        EXPECT_EQ(CheckChunkSize(*store_, chunk), absl::OkStatus()) << name;
      }
    }
    return names;
  }

  size_t ChunkCount() { return store_->List("chunks").value().size(); }

  // Starting from snapshot s1, runs `inner` before each step of `outer` in
  // turn.
  void Interleave(const Action& outer, const Action& inner) {
    for (int step = 0, steps = 1; step < steps; ++step) {
      SCOPED_TRACE(step);
      std::filesystem::remove_all(scratch_.path);
      ASSERT_EQ(Take(*store_, 1), absl::OkStatus());
      steps = 0;
      HookedStore hooked(*store_, [&] {
        if (steps++ == step) inner(*store_);
      });
      outer(hooked);
      CompleteSnapshots();
    }
  }

  const ScratchDirectory scratch_;
  const std::unique_ptr<BlobStore> store_ = MakeDirectoryStore(scratch_.path);
  const SnapshotRepository repository_{*store_};
};

TEST_F(RepositoryTest, AVersionReadsNoOtherManifestThanItsParent) {
  const auto count_operations = [&](uint64_t id, const std::string& newest) {
    int operations = 0;
    HookedStore counted(*store_, [&] { ++operations; });
    const auto parent = SnapshotRepository(counted).Begin(
        {.name = "next",
         .id = id,
         .lineage = LineageAt(id, kCluster, 1),
         .now = kNow,
         .newest_version = newest});
    EXPECT_EQ(parent.value().value().name(), "s99");
    EXPECT_TRUE(repository_.Abort(id, kNow).ok());
    return operations;
  };
  v1::Manifest manifest = Prepare(*store_, 99).value();
  ASSERT_TRUE(repository_.Commit(manifest).ok());
  const int early = count_operations(100, "s99");
  manifest.set_created_unix_ms(1);
  for (int i = 10; i < 90; ++i) {
    manifest.set_name(absl::StrCat("s", i));
    ASSERT_TRUE(
        store_->Put(ManifestKey(manifest.name()), EncodeManifest(manifest))
            .ok());
  }
  EXPECT_EQ(count_operations(101, "s99"), early);
  EXPECT_LE(count_operations(102, "deleted"), early + 2 * 16);
}

TEST_F(RepositoryTest, DeletingTheParentNeverBreaksAConcurrentSnapshot) {
  const Action take = [](BlobStore& store) {
    EXPECT_EQ(Take(store, 2), absl::OkStatus());
  };
  const Action remove = [](BlobStore& store) {
    EXPECT_TRUE(SnapshotRepository(store).Delete("s1", kNow).ok());
  };
  Interleave(take, remove);
  Interleave(remove, take);
}

TEST_F(RepositoryTest, CommitDuringGarbageCollectionKeepsItsChunks) {
  v1::Manifest manifest;
  Interleave(
      [&](BlobStore& store) {
        manifest = Prepare(*store_, 2).value();
        EXPECT_TRUE(SnapshotRepository(store).Delete("s1", kNow).ok());
      },
      [&](BlobStore&) { EXPECT_TRUE(repository_.Commit(manifest).ok()); });
}

TEST_F(RepositoryTest, DeposedCoordinatorNeverLeavesAnIncompleteSnapshot) {
  Interleave(
      [&](BlobStore& store) {
        const bool committed = Take(store, 2).ok();
        EXPECT_EQ(repository_.Load("s2").ok(), committed);
      },
      [](BlobStore& store) { EXPECT_EQ(Take(store, 3), absl::OkStatus()); });
}

TEST_F(RepositoryTest, DeposedCoordinatorKeepsASnapshotThatWasListed) {
  bool listed = false;
  Interleave(
      [&](BlobStore& store) {
        Take(store, 2).IgnoreError();
        EXPECT_TRUE(!listed || repository_.Load("s2").ok());
      },
      [&](BlobStore& store) {
        listed = repository_.Load("s2").ok();
        EXPECT_EQ(Take(store, 3), absl::OkStatus());
      });
}

TEST_F(RepositoryTest, UnfinishedSnapshotsAreCleanedUp) {
  ASSERT_TRUE(Prepare(*store_, 1).ok());
  ASSERT_TRUE(Prepare(*store_, 2, kCluster + 1).ok());
  ASSERT_TRUE(Take(*store_, 3).ok());
  EXPECT_EQ(ChunkCount(), 2u);  // the other cluster may still be writing
  ASSERT_TRUE(repository_.Abort(3, After(absl::Hours(25))).ok());
  EXPECT_EQ(ChunkCount(), 1u);
  EXPECT_THAT(CompleteSnapshots(), ElementsAre("s3"));
}

TEST_F(RepositoryTest, OneHostsDateAbandonsNoSnapshot) {
  const v1::Manifest running = Prepare(*store_, 1).value();
  const Date wrong = {kNow.time + absl::Hours(999), /*agreed=*/false};
  ASSERT_EQ(repository_.Expire({}, wrong), absl::OkStatus());
  EXPECT_EQ(repository_.Commit(running), absl::OkStatus());
}

TEST_F(RepositoryTest, TheParentIsTheLatestAttemptWhateverItsDate) {
  ASSERT_TRUE(Take(*store_, 1).ok());
  v1::Manifest backdated = Prepare(*store_, 2).value();
  backdated.set_created_unix_ms(0);
  ASSERT_EQ(repository_.Commit(backdated), absl::OkStatus());
  EXPECT_EQ(Prepare(*store_, 3)->parent(), "s2");
}

TEST_F(RepositoryTest, ACopyOfTheClusterSharesOnlyEarlierSnapshots) {
  ASSERT_TRUE(Take(*store_, 1).ok());
  const v1::Manifest pending = Prepare(*store_, 2).value();
  ASSERT_TRUE(Take(*store_, 3, /*writer_id=*/2).ok());
  ASSERT_EQ(repository_.Commit(pending), absl::OkStatus());
  ASSERT_TRUE(Take(*store_, 4).ok());
  ASSERT_TRUE(Take(*store_, 5, /*writer_id=*/2).ok());
  EXPECT_EQ(repository_.Load("s3")->parent(), "s1");
  EXPECT_EQ(repository_.Load("s4")->parent(), "s2");
  EXPECT_EQ(repository_.Load("s5")->parent(), "s3");
}

TEST(LineageTest, ContainsOnlyOlderSnapshotsOfRelease020) {
  v1::Manifest manifest;
  manifest.set_cluster_id(kCluster);
  manifest.set_created_unix_ms(absl::ToUnixMillis(kNow.time) - 1);
  EXPECT_TRUE(LineageAt(1, kCluster, 1).Contains(manifest));
  EXPECT_FALSE(LineageAt(1, kCluster + 1, 1).Contains(manifest));
  manifest.set_created_unix_ms(absl::ToUnixMillis(kNow.time) + 1);
  EXPECT_FALSE(LineageAt(1, kCluster, 1).Contains(manifest));
}

TEST_F(RepositoryTest, ARunningAttemptIsNotAborted) {
  const v1::Manifest running = Prepare(*store_, 1).value();
  ASSERT_TRUE(
      repository_.Begin({"s2", 2, LineageAt(2, kCluster, 1), true, kNow, {1}})
          .ok());
  EXPECT_EQ(repository_.Commit(running), absl::OkStatus());
}

TEST_F(RepositoryTest, NothingIsDeletedWhileAFileMayBeAManifest) {
  ASSERT_TRUE(Take(*store_, 1).ok());
  for (const char* name : {"bad.manifest", "s1.manifest.bak", "S1.manifest",
                           "s1 (2).manifest", ".s2.manifest.Xk3"}) {
    const std::string path = store_->UrlOf("manifests/") + name;
    std::ofstream(path) << "x";
    EXPECT_THAT(ToString(repository_.Delete("s1", kNow).status()),
                HasSubstr(path));
    EXPECT_THAT(ToString(repository_.Expire({"s1"}, kNow)), HasSubstr(path));
    std::filesystem::remove(path);
    EXPECT_THAT(CompleteSnapshots(), ElementsAre("s1"));
  }
}

TEST_F(RepositoryTest, UnreferencedChunksGetAGracePeriod) {
  const auto collect_after = [&](absl::Duration time) {
    EXPECT_EQ(repository_.Expire({}, After(time)), absl::OkStatus());
    return ChunkCount();
  };
  ASSERT_TRUE(store_->Put(Chunk{9, 1}.key(), "x").ok());
  EXPECT_EQ(collect_after(absl::ZeroDuration()), 1u);
  EXPECT_EQ(collect_after(kUnreferencedGrace), 1u);
  // Another file in the folder shows that a copy is still in progress.
  ASSERT_TRUE(store_->Put(Chunk{9, 2}.key(), "x").ok());
  EXPECT_EQ(collect_after(2 * kUnreferencedGrace), 2u);
  EXPECT_EQ(collect_after(3 * kUnreferencedGrace + absl::Seconds(1)), 0u);
  EXPECT_TRUE(store_->List("unreferenced")->empty());
}

TEST_F(RepositoryTest, APinThatSucceedsAlwaysKeepsTheSnapshot) {
  bool pinned = false;
  const Action pin = [&](BlobStore& store) {
    pinned = SnapshotRepository(store).SetPinned("s1", true).ok();
  };
  const Action expire = [](BlobStore& store) {
    EXPECT_EQ(SnapshotRepository(store).Expire({"s1"}, kNow), absl::OkStatus());
  };
  const auto checked = [&](const Action& outer) {
    return [&](BlobStore& store) {
      outer(store);
      EXPECT_EQ(repository_.Load("s1").ok(), pinned);
    };
  };
  Interleave(checked(pin), expire);
  Interleave(checked(expire), pin);
}

TEST_F(RepositoryTest, DeletingASnapshotNeverBreaksACopyInProgress) {
  const ScratchDirectory other;
  const auto source = MakeDirectoryStore(other.path);
  Interleave(
      [&](BlobStore& store) {
        v1::Manifest copied = repository_.Load("s1").value();
        const Chunk chunk = AllChunks(copied).at(0);
        const auto ignore = [](absl::string_view) { return absl::OkStatus(); };
        ASSERT_TRUE(CopyChunk(*store_, *source, chunk, ignore).ok());
        copied.set_name("copy");
        EXPECT_EQ(SnapshotRepository(store).AddCopy(
                      copied, kNow,
                      [&] {
                        return store.Size(chunk.key()).ok()
                                   ? absl::OkStatus()
                                   : CopyChunk(*source, store, chunk, ignore);
                      }),
                  absl::OkStatus());
      },
      [](BlobStore& store) {
        EXPECT_TRUE(SnapshotRepository(store).Delete("s1", kNow).ok());
      });
}

TEST_F(RepositoryTest, AnInterruptEndsTheWaitForAHungStore) {
  // Shared with the abandoned operation, which outlives the test.
  const std::shared_ptr<BlobStore> inner = MakeDirectoryStore(scratch_.path);
  std::promise<void> release;
  const StoreInterrupter interrupter;
  const auto store = interrupter.Open(
      [inner, interrupter, released = release.get_future().share()] {
        return std::make_unique<HookedStore>(
            *inner, [inner, interrupter, released] {
              interrupter.Interrupt(absl::ZeroDuration());
              released.wait();
            });
      });
  ASSERT_TRUE(store.ok());
  EXPECT_TRUE(absl::IsCancelled((*store)->Size("a").status()));
  EXPECT_TRUE(absl::IsCancelled((*store)->Put("a", "x")));
  release.set_value();
  EXPECT_TRUE(absl::IsNotFound(store_->Size("a").status()));
}

TEST_F(RepositoryTest, MissingChunksAreNeitherCommittedNorShared) {
  ASSERT_TRUE(Take(*store_, 1).ok());
  const v1::Manifest manifest = Prepare(*store_, 2).value();
  std::filesystem::remove_all(scratch_.path + "/chunks");
  EXPECT_THAT(ToString(repository_.Commit(manifest)),
              HasSubstr("must see the same store"));
  EXPECT_EQ(Prepare(*store_, 3).value().tables(0).layers_size(), 1);
}

TEST_F(RepositoryTest, RecordsSpanBlocksAndChunks) {
  // A block holds 1,048 records of 1,000 bytes, and a chunk two blocks.
  std::string written(5'000'000, '\0');
  BitGen random(1);
  for (char& byte : written) byte = static_cast<char>(random.Next());
  ChunkWriter writer(*store_, 1, 1000, /*chunk_bytes_max=*/2'000'000);
  ASSERT_TRUE(writer.Append(written).ok());
  const std::vector<Chunk> chunks = writer.Finish().value();
  ASSERT_EQ(chunks.size(), 3u);
  EXPECT_EQ(chunks[0].file_bytes(), 2 * 1'048'004u);
  std::string read;
  const auto collect = [&](absl::string_view records) {
    absl::StrAppend(&read, records);
    return absl::OkStatus();
  };
  for (const Chunk& chunk : chunks) {
    ASSERT_TRUE(ReadChunk(*store_, chunk, collect).ok());
  }
  EXPECT_TRUE(read == written);

  std::fstream(store_->UrlOf(chunks[0].key())).seekp(1'500'000) << "damage";
  EXPECT_THAT(ToString(ReadChunk(*store_, chunks[0], collect)),
              HasSubstr("block at offset 1048004"));
}

}  // namespace
}  // namespace paramo
