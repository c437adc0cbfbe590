// A core that is approached by servers on copied data directories.
#include "server/coordinator/recovery/duplicates.h"

#include <map>
#include <string>

#include "gmock/gmock.h"
#include "tests/unit/server/coordinator/core_test_util.h"

namespace paramo {
namespace {

using Entries = std::map<std::string, std::string>;
using testing::AllOf;
using testing::ContainsRegex;
using testing::HasSubstr;
using testing::Not;

constexpr char kOriginal[] = "127.0.0.1:7701";
constexpr char kCopy[] = "127.0.0.1:7702";
constexpr char kElsewhere[] = "127.0.0.1:7703";

class DuplicatesTest : public CoreTest {
 protected:
  // Server 1 runs at kOriginal and has accepted the published state.
  DuplicatesTest() {
    AddServer(11);
    Apply(1, 11);
  }

  absl::Status Claim(const std::string& address, const v1::ClusterState& seen,
                     uint32_t id = 1) {
    v1::RegisterServerRequest request;
    request.set_cluster_id(seen.cluster_id());
    request.set_server_id(id);
    request.set_incarnation(11);
    request.set_address(address);
    request.set_restored(restored_);
    *request.mutable_last_state() = seen;
    v1::RegisterServerReply reply;
    return Do(&Core::RegisterServer, request, &reply);
  }
  absl::Status Recover() {
    v1::RecoverClusterReply reply;
    return Do(&Core::RecoverCluster, {}, &reply);
  }
  void BeatAfter(absl::Duration time) {
    now_ += time;
    Apply(1, 11);
  }
  // The holder keeps beating while the process at `address` waits.
  void OutliveClaim(const std::string& address, const v1::ClusterState& seen) {
    BeatAfter(absl::Milliseconds(50));
    EXPECT_CODE(kAlreadyExists, Claim(address, seen));
    BeatAfter(Duplicates::kOverlapTime);
  }
  void StopHolder() {
    core_->ServerGone(1, 11, "stopped", now_);
    Commit();
  }
  void RestoreBackup(const Entries& backup) {
    StateStore store(kv_);
    const Entries present = *store.Load();
    Changes changes;
    for (const auto& [key, value] : present) changes.Delete(key);
    for (const auto& [key, value] : backup) changes.Put(key, value);
    ASSERT_TRUE(store.Commit(changes).ok());
    ASSERT_TRUE(Open().ok());
  }
  // Returns the state of a second coordinator that ran on a copy of the store,
  // and restarts the original one.
  v1::ClusterState RunStaging() {
    const Entries backup = *StateStore(kv_).Load();
    EXPECT_TRUE(Open().ok());
    v1::ClusterState staging = *published_;
    RestoreBackup(backup);
    return staging;
  }

  bool restored_ = false;
};

TEST_F(DuplicatesTest, ACopyIsRefusedOnceTheHolderHasOutlivedItsArrival) {
  const v1::ClusterState copy = *published_;
  EXPECT_CODE(kAlreadyExists, Claim(kCopy, copy));
  OutliveClaim(kCopy, copy);
  const absl::Status refusal = Claim(kCopy, copy);
  EXPECT_CODE(kFailedPrecondition, refusal);
  EXPECT_THAT(refusal.message(), AllOf(HasSubstr(kOriginal), HasSubstr(kCopy)));
  EXPECT_EQ(core_->duplicates().CountRecent(now_), 1U);
  EXPECT_EQ(core_->duplicates().CountRecent(now_ + absl::Hours(1)), 0U);

  BeatAfter(absl::ZeroDuration());
  const v1::ClusterState original = *published_;
  StopHolder();
  EXPECT_CODE(kFailedPrecondition, Claim(kElsewhere, copy));
  EXPECT_CODE(kOk, Claim(kCopy, original));
}

TEST_F(DuplicatesTest, AnOlderCopyReplacesAStoppedOriginalOnlyAsARestore) {
  const v1::ClusterState copy = *published_;
  AddServer(22);
  Apply(1, 11);
  StopHolder();
  ASSERT_TRUE(Open().ok());
  const absl::Status refusal = Claim(kCopy, copy);
  EXPECT_CODE(kFailedPrecondition, refusal);
  EXPECT_THAT(refusal.message(),
              AllOf(HasSubstr(kOriginal), HasSubstr("RESTORED")));
  Pass(2 * Duplicates::kLinger);
  EXPECT_EQ(core_->duplicates().CountRecent(now_), 1U);
  restored_ = true;
  EXPECT_CODE(kOk, Claim(kCopy, copy));
  EXPECT_EQ(core_->duplicates().CountRecent(now_), 0U);
}

TEST_F(DuplicatesTest, ARefusalBesideTheOriginalIsReportedOnlyBriefly) {
  const v1::ClusterState copy = *published_;
  EXPECT_CODE(kAlreadyExists, Claim(kCopy, copy));
  OutliveClaim(kCopy, copy);
  EXPECT_CODE(kFailedPrecondition, Claim(kCopy, copy));
  BeatAfter(Duplicates::kLinger);
  EXPECT_EQ(core_->duplicates().CountRecent(now_), 0U);
}

TEST_F(DuplicatesTest, ARefusalIsNotReportedOnceItsServerIsRetired) {
  const v1::ClusterState copy = *published_;
  AddServer(22);
  Apply(1, 11);
  StopHolder();
  EXPECT_CODE(kFailedPrecondition, Claim(kCopy, copy));
  v1::DrainServerRequest drain;
  drain.set_server(1);
  v1::DrainServerReply reply;
  EXPECT_CODE(kOk, Do(&Core::DrainServer, drain, &reply));
  Pass(absl::ZeroDuration());
  EXPECT_EQ(core_->duplicates().CountRecent(now_), 0U);
}

TEST_F(DuplicatesTest, AnOldCopyOfAServerInAQuietClusterIsRefused) {
  const v1::ClusterState copy = *published_;
  for (int i = 0; i < 3; ++i) {
    BeatAfter(Duplicates::kRenewalTime);
    core_->Tick(now_);
    Commit();
  }
  StopHolder();
  EXPECT_THAT(Claim(kOriginal, copy).message(), HasSubstr("older copy"));
}

TEST_F(DuplicatesTest, ARestartIsStoredWithoutAnyLaterStateChange) {
  const v1::ClusterState copy = *published_;
  StopHolder();
  EXPECT_CODE(kOk, Claim(kOriginal, copy));
  Apply(1, 11);
  Commit();
  ASSERT_TRUE(Open().ok());
  EXPECT_CODE(kFailedPrecondition, Claim(kOriginal, copy));
}

TEST_F(DuplicatesTest, ARestoreBesideTheOriginalIsRefusedAfterOneHeartbeat) {
  restored_ = true;
  const v1::ClusterState copy = *published_;
  AddServer(22);
  Apply(1, 11);
  EXPECT_CODE(kAlreadyExists, Claim(kCopy, copy));
  EXPECT_CODE(kAlreadyExists, Claim(kCopy, copy));
  BeatAfter(absl::Milliseconds(1));
  EXPECT_CODE(kFailedPrecondition, Claim(kCopy, copy));
}

TEST_F(DuplicatesTest, ALateHeartbeatOfACrashedProcessProvesNothing) {
  const v1::ClusterState seen = *published_;
  EXPECT_CODE(kAlreadyExists, Claim(kElsewhere, seen));
  BeatAfter(Duplicates::kOverlapTime / 2);
  now_ += Duplicates::kOverlapTime;
  EXPECT_CODE(kAlreadyExists, Claim(kElsewhere, seen));
  Pass(absl::Seconds(1));
  EXPECT_CODE(kOk, Claim(kElsewhere, seen));
}

TEST_F(DuplicatesTest, AHeartbeatProvesNothingHoweverLateItIsHandled) {
  const v1::ClusterState seen = *published_;
  EXPECT_CODE(kAlreadyExists, Claim(kElsewhere, seen));
  BeatAfter(2 * Duplicates::kOverlapTime);
  EXPECT_CODE(kAlreadyExists, Claim(kElsewhere, seen));
  BeatAfter(absl::Milliseconds(1));
  EXPECT_CODE(kAlreadyExists, Claim(kElsewhere, seen));
  Pass(absl::Seconds(1));
  EXPECT_CODE(kOk, Claim(kElsewhere, seen));
}

TEST_F(DuplicatesTest, AnAbandonedClaimDoesNotCountAgainstALaterRestart) {
  EXPECT_CODE(kAlreadyExists, Claim(kElsewhere, *published_));
  BeatAfter(absl::Seconds(4));
  EXPECT_CODE(kAlreadyExists, Claim(kElsewhere, *published_));
  StopHolder();
  EXPECT_CODE(kOk, Claim(kOriginal, *published_));
  BeatAfter(Duplicates::kOverlapTime);
  EXPECT_CODE(kAlreadyExists, Claim(kElsewhere, *published_));
}

TEST_F(DuplicatesTest, ANewerStateBesideALiveHolderSuspendsNothing) {
  v1::ClusterState staging = *published_;
  staging.set_version(staging.version() + 5);
  EXPECT_CODE(kAlreadyExists, Claim(kCopy, staging));
  OutliveClaim(kCopy, staging);
  EXPECT_CODE(kFailedPrecondition, Claim(kCopy, staging));
  StopHolder();
  EXPECT_CODE(kFailedPrecondition, Claim(kCopy, staging));
  EXPECT_TRUE(core_->suspension().ok());
}

TEST_F(DuplicatesTest, AnotherBranchIsRefusedAlsoAfterEverythingRestarted) {
  const v1::ClusterState staging = RunStaging();
  Apply(1, 11);
  const v1::ClusterState original = *published_;
  for (const char* address : {kCopy, kOriginal}) {
    EXPECT_CODE(kFailedPrecondition, Claim(address, staging));
  }
  StopHolder();
  ASSERT_TRUE(Open().ok());
  EXPECT_THAT(Claim(kCopy, staging).message(),
              AllOf(HasSubstr(kOriginal), HasSubstr(kCopy),
                    HasSubstr("ran under another coordinator")));
  EXPECT_TRUE(core_->suspension().ok());
  EXPECT_CODE(kOk, Claim(kElsewhere, original));
}

TEST_F(DuplicatesTest, AServerThatWasAddedToTheCopyIsRefused) {
  v1::ClusterState staging = RunStaging();
  staging.add_servers()->set_id(2);
  Apply(1, 11);
  EXPECT_CODE(kFailedPrecondition, Claim(kCopy, staging, /*id=*/2));
  EXPECT_TRUE(core_->suspension().ok());

  // Server 1 may have missed this branch, so the store may really be stale.
  staging.mutable_servers(0)->set_status(v1::SERVER_STATUS_DOWN);
  EXPECT_CODE(kAborted, Claim(kCopy, staging, /*id=*/2));
}

TEST_F(DuplicatesTest, AStaleStoreIsDetectedByAServerThatHasMoved) {
  const v1::ClusterState seen = RunStaging();
  const absl::Status status = Claim(kElsewhere, seen);
  EXPECT_CODE(kAborted, status);
  EXPECT_THAT(std::string(status.message()),
              ContainsRegex("7703.*copied data directory.*cluster recover"));
  EXPECT_CODE(kOk, Recover());
  EXPECT_CODE(kOk, Claim(kElsewhere, seen));
}

TEST_F(DuplicatesTest, NothingIsRecoveredFromTwoProcessesWithOneId) {
  const v1::ClusterState original = *published_;
  const v1::ClusterState staging = RunStaging();
  for (const v1::ClusterState* second : {&original, &staging}) {
    ASSERT_TRUE(Open().ok());
    EXPECT_CODE(kAborted, Claim(kCopy, staging));
    EXPECT_CODE(kAborted, Claim(kOriginal, *second));
    EXPECT_CODE(kAborted, Claim(kCopy, staging));
    EXPECT_CODE(kFailedPrecondition, Recover());
    EXPECT_THAT(core_->suspension().message(),
                AllOf(HasSubstr(kOriginal), HasSubstr(kCopy),
                      Not(HasSubstr("cluster recover"))));
  }
}

}  // namespace
}  // namespace paramo
