#include "common/snapshot/repository.h"

#include <fstream>
#include <functional>

#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/blob/directory_store.h"
#include "gmock/gmock.h"
#include "paramo/v1/manifest.pb.h"
#include "tests/unit/common/blob/scratch_directory.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

constexpr absl::Time kNow = absl::FromUnixSeconds(1'000'000'000);
constexpr uint64_t kCluster = 7;

// Runs `before` ahead of each operation on the wrapped store.
class HookedStore final : public BlobStore {
 public:
  HookedStore(BlobStore& store, std::function<void()> before)
      : store_(store), before_(std::move(before)) {}

  absl::StatusOr<std::unique_ptr<BlobWriter>> Create(
      const std::string& key) override {
    return Next().Create(key);
  }
  absl::StatusOr<uint64_t> Size(const std::string& key) override {
    return Next().Size(key);
  }
  absl::Status Read(const std::string& key, uint64_t offset,
                    absl::Span<char> out) override {
    return Next().Read(key, offset, out);
  }
  absl::StatusOr<std::vector<BlobInfo>> List(
      const std::string& folder) override {
    return Next().List(folder);
  }
  absl::Status Delete(const std::string& key) override {
    return Next().Delete(key);
  }
  absl::Status DiscardUncommitted(const std::string& folder) override {
    return Next().DiscardUncommitted(folder);
  }
  const std::string& url() const override { return store_.url(); }

 private:
  BlobStore& Next() {
    before_();
    return store_;
  }

  BlobStore& store_;
  const std::function<void()> before_;
};

// Begins snapshot `id` and adds a layer of one row to its parent's layers.
absl::StatusOr<v1::Manifest> Prepare(BlobStore& store, uint64_t id,
                                     uint64_t cluster = kCluster) {
  const std::string name = absl::StrCat("s", id);
  PARAMO_ASSIGN_OR_RETURN(
      const auto parent,
      SnapshotRepository(store).Begin({name, id, cluster, true, kNow}));
  v1::Manifest manifest = parent.value_or(v1::Manifest());
  manifest.set_name(name);
  manifest.set_id(id);
  manifest.set_cluster_id(cluster);
  manifest.set_created_unix_ms(id);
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

absl::Status Take(BlobStore& store, uint64_t id, const char* schedule = "",
                  uint64_t cluster = kCluster) {
  PARAMO_ASSIGN_OR_RETURN(auto manifest, Prepare(store, id, cluster));
  manifest.set_schedule(schedule);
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
  ASSERT_TRUE(repository_.Abort(3, kNow + absl::Hours(25)).ok());
  EXPECT_EQ(ChunkCount(), 1u);
  EXPECT_THAT(CompleteSnapshots(), ElementsAre("s3"));
}

TEST_F(RepositoryTest, RetentionDeletesOnlyTheSchedulesOwnSnapshots) {
  ASSERT_TRUE(Take(*store_, 1, "hourly", kCluster + 1).ok());
  ASSERT_TRUE(Take(*store_, 2).ok());
  for (uint64_t id : {3, 4, 5}) ASSERT_TRUE(Take(*store_, id, "hourly").ok());
  ASSERT_TRUE(repository_.Retain(kCluster, "hourly", 1, kNow).ok());
  EXPECT_THAT(CompleteSnapshots(), ElementsAre("s1", "s2", "s5"));
}

TEST_F(RepositoryTest, UnreadableManifestStopsGarbageCollection) {
  ASSERT_TRUE(Take(*store_, 1).ok());
  ASSERT_TRUE(store_->Put("manifests/bad.manifest", "x").ok());
  EXPECT_THAT(ToString(repository_.Delete("s1", kNow).status()),
              HasSubstr("until snapshot bad is readable"));
  EXPECT_EQ(ChunkCount(), 1u);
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
