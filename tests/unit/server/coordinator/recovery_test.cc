// A core over a store that was rolled back, edited or emptied.
#include "server/coordinator/recovery/recovery.h"

#include <map>
#include <random>
#include <set>
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/routing/lineage.h"
#include "gmock/gmock.h"
#include "paramo/v1/stored.pb.h"
#include "server/coordinator/recovery/rebuild.h"
#include "tests/unit/server/coordinator/core_test_util.h"

namespace paramo {
namespace {

using Entries = std::map<std::string, std::string>;
using testing::ElementsAre;

class RecoveryTest : public CoreTest {
 protected:
  // One server, which is down so that no request waits for it.
  RecoveryTest() {
    RestoreBackup({}, /*shards=*/2);
    AddServer(11);
    StopServer();
  }

  void StopServer() {
    core_->ServerGone(1, 11, "stopped", now_);
    Commit();
  }
  Entries BackUp() { return *StateStore(kv_).Load(); }
  void RestoreBackup(const Entries& backup, uint32_t shards = 0) {
    StateStore store(kv_);
    const Entries present = *store.Load();
    Changes changes;
    for (const auto& [key, value] : present) changes.Delete(key);
    for (const auto& [key, value] : backup) changes.Put(key, value);
    ASSERT_TRUE(store.Commit(changes).ok());
    ASSERT_TRUE(Open(shards).ok());
  }
  TableId Create(const std::string& name) {
    v1::CreateTableReply reply;
    EXPECT_TRUE(Do(&Core::CreateTable, Table(name), &reply).ok());
    return reply.table().id();
  }
  void Drop(const std::string& name) {
    v1::DropTableRequest request;
    request.set_name(name);
    v1::DropTableReply reply;
    EXPECT_TRUE(Do(&Core::DropTable, request, &reply).ok());
  }
  SessionId OpenSession() {
    v1::OpenSessionReply reply;
    EXPECT_TRUE(Do(&Core::OpenSession, {}, &reply).ok());
    return reply.session();
  }
  absl::Status Report(const v1::ClusterState& seen) {
    v1::RegisterServerRequest request;
    request.set_cluster_id(seen.cluster_id());
    request.set_server_id(1);
    request.set_incarnation(11);
    request.set_address("127.0.0.1:7701");
    *request.mutable_last_state() = seen;
    v1::RegisterServerReply reply;
    return Do(&Core::RegisterServer, request, &reply);
  }
  absl::Status Recover() {
    v1::RecoverClusterReply reply;
    return Do(&Core::RecoverCluster, {}, &reply);
  }
  static std::vector<std::string> Names(const v1::ClusterState& state) {
    std::vector<std::string> names;
    for (const v1::Table& table : state.tables()) {
      names.push_back(table.spec().name());
    }
    return names;
  }
};

TEST_F(RecoveryTest, EveryRollbackIsDetectedAndNoIdIsReused) {
  std::vector<Entries> backups = {{}};
  std::set<TableId> tables;
  std::set<SessionId> sessions;
  for (uint32_t seed = 1; seed <= 40; ++seed) {
    SCOPED_TRACE(absl::StrCat("seed ", seed));
    std::mt19937 random(seed);
    for (int step = 0; step < 4; ++step) {
      backups.push_back(BackUp());
      ASSERT_TRUE(sessions.insert(OpenSession()).second);
      if (random() % 3 == 0) {
        ASSERT_TRUE(Open().ok());
      } else if (random() % 2 == 0 && !published_->tables().empty()) {
        Drop(Names(*published_).front());
      } else {
        const TableId id = Create(absl::StrCat("t", tables.size()));
        ASSERT_TRUE(tables.insert(id).second);
      }
    }
    const v1::ClusterState seen = *published_;
    const size_t age = random() % (seed % 2 == 0 ? 4 : backups.size());
    RestoreBackup(backups[backups.size() - 1 - age]);
    // The restored coordinator may overtake the version that the server saw.
    for (auto i = random() % 8; i > 0; --i) Create(absl::StrCat("stale", i));

    EXPECT_CODE(kAborted, Report(seen));
    ASSERT_TRUE(Recover().ok());
    EXPECT_EQ(Names(*published_), Names(seen));
    ASSERT_TRUE(Report(seen).ok());
    StopServer();
  }
}

TEST_F(RecoveryTest, AServerThatMissedManyRunsAndADropIsAccepted) {
  Create("ads");
  const v1::ClusterState seen = *published_;
  Drop("ads");
  for (int i = 0; i < 70; ++i) {
    ASSERT_TRUE(Open().ok());
    ASSERT_TRUE(CheckSuccessor(*published_, seen).ok()) << i;
  }
}

TEST_F(RecoveryTest, ADeletedTableEntryIsNotADrop) {
  Create("ads");
  const v1::ClusterState seen = *published_;
  Entries entries = BackUp();
  entries.erase("tables/ads");
  RestoreBackup(entries);
  EXPECT_CODE(kAborted, Report(seen));
  ASSERT_TRUE(Recover().ok());
  EXPECT_THAT(Names(*published_), ElementsAre("ads"));
}

TEST_F(RecoveryTest, ANewClusterResumesWhenAForeignServerStops) {
  const v1::ClusterState seen = *published_;
  RestoreBackup({});
  EXPECT_CODE(kUnavailable, Recover());
  EXPECT_CODE(kAborted, Report(seen));
  Pass(absl::Seconds(4));
  AddServer(22);
  EXPECT_CODE(kFailedPrecondition, Report(seen));
  EXPECT_TRUE(core_->suspension().ok());
}

TEST_F(RecoveryTest, ASurvivorWithTablesReplacesAnUnusedCluster) {
  Create("ads");
  const v1::ClusterState survivor = *published_;
  RestoreBackup({});
  AddServer(22);
  const v1::ClusterState unused = *published_;
  EXPECT_CODE(kAborted, Report(survivor));
  EXPECT_CODE(kOk, Recover());
  EXPECT_THAT(Names(*published_), ElementsAre("ads"));

  EXPECT_THAT(Report(unused).message(), testing::HasSubstr("no tables"));
  EXPECT_THAT(core_->foreign_servers().ListRecent(now_),
              ElementsAre(testing::Pair("127.0.0.1:7701", 0)));
  AddServer(33);  // at the same address
  EXPECT_THAT(core_->foreign_servers().ListRecent(now_), testing::IsEmpty());

  RestoreBackup({});
  EXPECT_CODE(kAborted, Report(unused));
  EXPECT_CODE(kAborted, Report(survivor));
  EXPECT_CODE(kOk, Recover());
  EXPECT_EQ(published_->cluster_id(), survivor.cluster_id());
}

TEST_F(RecoveryTest, AServerThatDiedDuringASuspensionIsMarkedDown) {
  Create("ads");
  const v1::ClusterState stray = *published_;
  RestoreBackup({});
  AddServer(22);
  EXPECT_CODE(kAborted, Report(stray));
  Pass(absl::Seconds(4));
  Pass(absl::Minutes(1));
  EXPECT_EQ(published_->servers(0).status(), v1::SERVER_STATUS_DOWN);
}

TEST_F(RecoveryTest, AClusterThatHadTablesRefusesAndReportsASurvivor) {
  Create("ads");
  const v1::ClusterState survivor = *published_;
  RestoreBackup({});
  AddServer(11);
  StopServer();
  Create("new");
  Drop("new");
  EXPECT_CODE(kFailedPrecondition, Report(survivor));
  const ForeignServers& foreign = core_->foreign_servers();
  EXPECT_THAT(foreign.ListRecent(now_),
              ElementsAre(testing::Pair("127.0.0.1:7701", 1)));
  EXPECT_THAT(foreign.ListRecent(now_ + ForeignServers::kLinger),
              testing::IsEmpty());
}

TEST_F(RecoveryTest, AReportInTheStepOfTheRecoveryIsAccepted) {
  const v1::ClusterState seen = *published_;
  RestoreBackup({});
  EXPECT_CODE(kAborted, Report(seen));
  v1::RecoverClusterReply reply;
  Call recovery;
  core_->RecoverCluster({}, &reply, now_, recovery.Done());
  EXPECT_CODE(kOk, Report(seen));
  EXPECT_EQ(recovery.status, absl::OkStatus());
}

TEST_F(RecoveryTest, AForgottenServerIsNotBroughtBack) {
  v1::ClusterState older = *published_;
  v1::ClusterState newer = older;
  older.add_servers()->set_id(2);
  newer.add_servers()->set_id(2000);
  newer.set_version(older.version() + 1);
  const auto rebuilt = RebuildState({}, {&older, &newer});
  ASSERT_TRUE(rebuilt.ok());
  ASSERT_EQ(rebuilt->servers_size(), 2);
  EXPECT_EQ(rebuilt->servers(1).id(), 2000U);
}

TEST_F(RecoveryTest, TakesReportsFromAnyIdButOnlySoMany) {
  v1::RegisterServerRequest request;
  request.set_cluster_id(published_->cluster_id());
  request.set_address("127.0.0.1:7701");
  *request.mutable_last_state() = *published_;
  Recovery recovery;
  for (uint32_t id = 1; id <= 2 * kServersMax; ++id) {
    request.set_server_id(5000 + id);
    ASSERT_TRUE(absl::IsAborted(recovery.Admit({}, request, now_)));
  }
  request.set_server_id(1);
  EXPECT_CODE(kResourceExhausted, recovery.Admit({}, request, now_));
}

TEST_F(RecoveryTest, RefusesAnotherShardCount) {
  const v1::ClusterState seen = *published_;
  RestoreBackup({}, /*shards=*/4);
  EXPECT_CODE(kAborted, Report(seen));
  EXPECT_CODE(kFailedPrecondition, Recover());
}

TEST_F(RecoveryTest, AMalformedReportSuspendsNothing) {
  v1::ClusterState seen = *published_;
  seen.set_version(seen.version() + 1);
  seen.clear_servers();
  EXPECT_CODE(kInvalidArgument, Report(seen));
  EXPECT_TRUE(core_->suspension().ok());
}

TEST_F(RecoveryTest, ATableThatOnlyALateServerKnowsIsKept) {
  const v1::ClusterState early = *published_;
  Create("ads");
  const v1::ClusterState late = *published_;
  RestoreBackup({});
  EXPECT_CODE(kAborted, Report(early));
  ASSERT_TRUE(Recover().ok());
  StopServer();
  Create("ads");
  EXPECT_CODE(kAborted, Report(late));
  const auto merged = RebuildState(*published_, {&late, published_.get()});
  ASSERT_TRUE(merged.ok());
  EXPECT_THAT(Names(*merged), ElementsAre("ads", "recovered-1"));
}

TEST_F(RecoveryTest, TwoTablesWithOneIdAreNotMerged) {
  const Entries backup = BackUp();
  Create("ads");
  const v1::ClusterState seen = *published_;
  RestoreBackup(backup);
  Create("users");
  EXPECT_CODE(kFailedPrecondition,
              RebuildState(*published_, {&seen, published_.get()}));
}

TEST_F(RecoveryTest, InfersWhatAnEarlierReleaseDidNotStore) {
  servers_expected_ = replicas_ = 3;
  RestoreBackup({});
  for (const char* name : {"a", "b", "c"}) Create(name);
  Drop("b");
  for (const uint64_t incarnation : {11, 22, 33}) AddServer(incarnation);
  Entries entries = BackUp();
  entries.erase("version");
  entries.erase("dropped");
  v1::StoredCluster cluster;
  ASSERT_TRUE(cluster.ParseFromString(entries["cluster"]));
  cluster.clear_replicas();
  entries["cluster"] = cluster.SerializeAsString();
  servers_expected_ = 1;
  replicas_ = 0;
  RestoreBackup(entries);
  EXPECT_EQ(published_->replicas(), 3U);
  for (TableId id = 1; id <= 4; ++id) {
    EXPECT_EQ(IsTableDropped(*published_, id), id == 2) << id;
  }
}

TEST(IdRangesTest, MatchesASetAndMergesNeighbours) {
  for (uint32_t seed = 1; seed <= 20; ++seed) {
    std::mt19937 random(seed);
    v1::IdRanges ranges;
    std::set<uint32_t> ids;
    while (ids.size() < 20) {
      InsertId(ranges, *ids.insert(1 + random() % 20).first);
      for (uint32_t id = 0; id <= 21; ++id) {
        ASSERT_EQ(ContainsId(ranges, id), ids.contains(id)) << "seed " << seed;
      }
    }
    EXPECT_EQ(ranges.ranges_size(), 1);
  }
}

}  // namespace
}  // namespace paramo
