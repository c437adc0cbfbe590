// Verification and retention of a schedule's snapshots, in a real directory.
#include "server/coordinator/snapshots/upkeep.h"

#include <gmock/gmock.h>

#include <fstream>
#include <utility>

#include "absl/time/clock.h"
#include "common/blob/directory_store.h"
#include "common/snapshot/repository.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/snapshots/outcomes.h"
#include "tests/unit/common/blob/scratch_directory.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;

class UpkeepTest : public testing::Test {
 protected:
  UpkeepTest() {
    schedule_.mutable_schedule()->set_name("hourly");
    schedule_.mutable_schedule()->set_keep(2);
    schedule_.set_interval_seconds(3600);
  }

  // Commits a snapshot with one chunk of its own, and returns that chunk.
  Chunk Take(const std::string& name, SnapshotOutcomes& outcomes,
             const std::string& schedule = "hourly") {
    const uint64_t id = ++last_id_;
    const Lineage lineage = outcomes.BeginAttempt(7, id, absl::Now());
    if (&outcomes == &outcomes_) lineage_ = lineage;
    EXPECT_TRUE(
        repository_.Begin({name, id, lineage, false, calendar_.Now()}).ok());
    ChunkWriter writer(*store_, id, RowRecordBytes(1, 0));
    EXPECT_TRUE(writer.Append(std::string(RowRecordBytes(1, 0), 'x')).ok());
    const Chunk chunk = writer.Finish().value().at(0);
    v1::Manifest manifest;
    manifest.set_name(name);
    manifest.set_id(id);
    manifest.set_cluster_id(7);
    manifest.set_created_unix_ms(1000 - id);  // the date goes backwards
    manifest.set_schedule(schedule);
    manifest.set_writer_id(lineage.writer_id);
    manifest.set_sequence(lineage.sequence());
    if (!missing_.empty()) manifest.add_missing(missing_);
    if (!missing_.empty()) manifest.add_left_out_tables(missing_);
    v1::ManifestTable& table = *manifest.add_tables();
    table.mutable_spec()->set_name(table_);
    table.mutable_spec()->set_dim(1);
    table.add_layers()->set_snapshot_id(id);
    ToProto(chunk, table.mutable_layers(0)->add_rows());
    EXPECT_EQ(repository_.Commit(manifest), absl::OkStatus());
    return chunk;
  }

  Schedules::Run RunAfter(const std::string& snapshot) {
    clock_.Advance(absl::Hours(1));
    Schedules::Run run = {snapshot, absl::Seconds(1), {}};
    RunUpkeep({schedule_, lineage_, *store_, scrubber_, clock_, calendar_,
               [] { return false; }},
              run);
    return run;
  }

  void Overwrite(const Chunk& chunk, char byte) {
    std::fstream(store_->UrlOf(chunk.key())) << byte;
  }

  std::vector<std::string> Names() { return repository_.Names().value(); }

  const ScratchDirectory scratch_;
  const std::unique_ptr<BlobStore> store_ = MakeDirectoryStore(scratch_.path);
  const SnapshotRepository repository_{*store_};
  Changes changes_;
  SnapshotOutcomes outcomes_{changes_};
  Lineage lineage_;
  v1::ScheduleStatus schedule_;
  Scrubber scrubber_;
  FakeClock clock_;
  Calendar calendar_{clock_};
  uint64_t last_id_ = 0;
  std::string table_ = "t";
  std::string missing_;
};

TEST_F(UpkeepTest, DeletesOnlyTheSchedulesOwnUnpinnedSnapshots) {
  SnapshotOutcomes other(changes_);
  Take("a-other", other);
  Take("b-manual", outcomes_, "");
  for (const char* name : {"c-pinned", "d", "e", "f-pinned", "g"}) {
    Take(name, outcomes_);
  }
  ASSERT_TRUE(repository_.SetPinned("c-pinned", true).ok());
  ASSERT_TRUE(repository_.SetPinned("f-pinned", true).ok());
  const Schedules::Run run = RunAfter("g");
  EXPECT_EQ(run.status, absl::OkStatus());
  EXPECT_THAT(run.warnings, ElementsAre(HasSubstr("a copy of this cluster")));
  EXPECT_THAT(Names(), ElementsAre("a-other", "b-manual", "c-pinned", "e",
                                   "f-pinned", "g"));
}

TEST_F(UpkeepTest, DamagedSnapshotsDoNotDisplaceIntactOnes) {
  Take("a", outcomes_);
  Take("b", outcomes_);
  const Chunk chunk = Take("c", outcomes_);
  Overwrite(chunk, '!');
  const Schedules::Run run = RunAfter("c");
  EXPECT_TRUE(run.damaged);
  EXPECT_THAT(run.status.ToString(), HasSubstr(chunk.key()));
  EXPECT_THAT(Names(), ElementsAre("a", "b", "c"));

  Overwrite(chunk, 'x');
  EXPECT_EQ(RunAfter("c").status, absl::OkStatus());
  EXPECT_THAT(Names(), ElementsAre("b", "c"));
}

TEST_F(UpkeepTest, ReportsLaterDamageWithoutRetention) {
  schedule_.mutable_schedule()->set_keep(0);
  const Chunk chunk = Take("a", outcomes_);
  EXPECT_EQ(RunAfter("a").status, absl::OkStatus());
  Overwrite(chunk, '!');
  EXPECT_EQ(RunAfter("a").status, absl::OkStatus());  // not yet due
  clock_.Advance(absl::Hours(10));
  ASSERT_TRUE(store_->Put("manifests/b.manifest", "x").ok());
  EXPECT_THAT(RunAfter("a").status.ToString(),
              testing::AllOf(HasSubstr(chunk.key()), HasSubstr("b.manifest")));
}

TEST_F(UpkeepTest, ReportsADroppedTableAndTheEndOfItsLastSnapshot) {
  Take("a", outcomes_);
  table_ = "u";
  Take("b", outcomes_);
  EXPECT_THAT(RunAfter("b").events,
              ElementsAre("left out table t, which the cluster no longer has; "
                          "pin a to keep the last copy"));
  ASSERT_TRUE(repository_.SetPinned("a", true).ok());
  for (const char* name : {"c", "d"}) {
    Take(name, outcomes_);
    EXPECT_THAT(RunAfter(name).events, IsEmpty());
  }
  ASSERT_TRUE(repository_.SetPinned("a", false).ok());
  const Schedules::Run run = RunAfter("d");
  EXPECT_EQ(run.status, absl::OkStatus());
  EXPECT_THAT(run.events,
              ElementsAre("retention deleted a, the last snapshot of this "
                          "schedule with table t"));
}

TEST_F(UpkeepTest, KeepsTheLastSnapshotWithAModelThatLaterOnesAreMissing) {
  table_ = "shop.model";
  Take("a", outcomes_);
  Take("b", outcomes_);
  missing_ = "shop.model";
  Take("c", outcomes_);  // has the model's records, but not all of its tables
  table_ = "other";
  Take("d", outcomes_);
  EXPECT_THAT(RunAfter("d").events, IsEmpty());
  Take("e", outcomes_);
  EXPECT_THAT(
      RunAfter("e").warnings,
      ElementsAre("retention keeps b, the last snapshot with model shop"));
  EXPECT_THAT(Names(), ElementsAre("b", "d", "e"));

  table_ = std::exchange(missing_, "");
  Take("f", outcomes_);
  EXPECT_THAT(RunAfter("f").warnings, IsEmpty());
  EXPECT_THAT(Names(), ElementsAre("e", "f"));
}

TEST_F(UpkeepTest, ReportsThatThePreviousSnapshotVanished) {
  schedule_.set_last_snapshot("b");
  Take("c", outcomes_);
  Schedules::Run run = RunAfter("c");
  EXPECT_THAT(run.status.ToString(), HasSubstr("nor is any earlier one"));
  EXPECT_THAT(run.events, ElementsAre(run.status.message()));

  schedule_.set_last_snapshot("d");
  Take("e", outcomes_);
  run = RunAfter("e");
  EXPECT_EQ(run.status, absl::OkStatus());
  EXPECT_THAT(run.events, ElementsAre(HasSubstr("d, is no longer")));

  Take("f", outcomes_);  // the result of run e was not stored
  EXPECT_THAT(RunAfter("f").events, IsEmpty());
}

TEST_F(UpkeepTest, ShortPassesTakeTurns) {
  const std::vector<Chunk> chunks = {Take("a", outcomes_), Take("b", outcomes_),
                                     Take("c", outcomes_)};
  Overwrite(chunks[2], '!');
  for (int pass = 1; pass <= 3; ++pass) {
    EXPECT_TRUE(scrubber_.damage().empty());
    int reads = 0;
    const auto remaining_bytes = scrubber_.Verify(
        *store_, chunks,
        {absl::Hours(pass), absl::Hours(1), [&] { return ++reads == 1; }});
    EXPECT_EQ(remaining_bytes.value(), 2 * chunks[0].file_bytes());
  }
  EXPECT_TRUE(scrubber_.damage().contains(chunks[2].key()));
}

}  // namespace
}  // namespace paramo
