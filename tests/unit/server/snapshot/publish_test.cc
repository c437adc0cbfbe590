// Publishing restored tables and jobs, over the coordinator's real store.
#include <gmock/gmock.h>

#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/snapshots/job_checkpoint.h"
#include "tests/unit/server/coordinator/core_test_util.h"

namespace paramo {
namespace {

using TableIds = std::map<std::string, TableId>;

class PublishTest : public CoreTest {
 protected:
  TableId Create(const std::string& name) {
    v1::CreateTableReply reply;
    EXPECT_TRUE(Do(&Core::CreateTable, Table(name), &reply).ok());
    return reply.table().id();
  }

  void Stage(const std::string& name) {
    auto& rename = *request_.add_tables();
    rename.set_name(name);
    rename.set_staging_id(staged_[name] = Create("restoring." + name));
  }

  // Creates job "train" and adds it to the request at clock 40.
  void StageJob() {
    v1::CreateJobRequest request;
    v1::JobSpec& spec = *request.mutable_spec();
    spec.set_name("train");
    spec.set_workers(1);
    spec.set_epochs(1);
    spec.set_examples(10);
    spec.set_batch(1);
    spec.set_batches_per_data_shard(1);
    v1::CreateJobReply reply;
    ASSERT_TRUE(Do(&Core::CreateJob, request, &reply).ok());
    *request_.add_jobs() = CheckpointJob(**core_->jobs().Find("train"), 40);
  }

  WorkerClock Join() {
    v1::JoinJobRequest request;
    request.set_job("train");
    v1::JoinJobReply reply;
    EXPECT_TRUE(Do(&Core::JoinJob, request, &reply).ok());
    return reply.first_clock();
  }

  absl::Status Publish() {
    return Do(&Core::PublishRestore, request_, &reply_);
  }

  void ExpectRejected(absl::StatusCode code) {
    const int before = kv_.txns;
    EXPECT_EQ(Publish().code(), code);
    EXPECT_EQ(kv_.txns, before);
  }

  TableIds Tables() const {
    TableIds ids;
    for (const auto& table : published_->tables()) {
      ids[table.spec().name()] = table.id();
    }
    return ids;
  }

  v1::PublishRestoreRequest request_;
  v1::PublishRestoreReply reply_;
  TableIds staged_;
};

TEST_F(PublishTest, ReplacesTablesAndJobsOnlyWithOverwrite) {
  Create("b");
  Stage("a");
  Stage("b");
  StageJob();
  ExpectRejected(absl::StatusCode::kAlreadyExists);
  request_.set_overwrite(true);
  ASSERT_TRUE(Publish().ok());
  ASSERT_TRUE(Open().ok());
  EXPECT_EQ(Tables(), staged_);
  EXPECT_EQ(Join(), 40U);

  EXPECT_TRUE(Publish().ok());  // a retry leaves the running job alone
  EXPECT_TRUE((*core_->jobs().Find("train"))->HasLiveMembers());
}

TEST_F(PublishTest, ARejectedRequestChangesNothing) {
  Stage("a");
  StageJob();
  ExpectRejected(absl::StatusCode::kAlreadyExists);
  request_.set_overwrite(true);
  Join();
  ExpectRejected(absl::StatusCode::kFailedPrecondition);

  v1::JobCheckpoint state;
  ASSERT_TRUE(state.ParseFromString(request_.jobs(0).state()));
  state.mutable_data()->add_returned()->set_data_shard(10);
  for (const std::string& bad : {state.SerializeAsString(), {"\xff"}, {}}) {
    request_.mutable_jobs(0)->set_state(bad);
    ExpectRejected(absl::StatusCode::kInvalidArgument);
  }
  request_.clear_jobs();
  auto& second = *request_.add_tables();
  second.set_name("b");
  ExpectRejected(absl::StatusCode::kNotFound);
  second.set_staging_id(staged_["a"]);
  ExpectRejected(absl::StatusCode::kInvalidArgument);
}

TEST_F(PublishTest, RemovesAJobUnlessItHasWorkers) {
  Stage("a");
  StageJob();
  request_.add_remove_jobs("train");
  request_.set_overwrite(true);
  ExpectRejected(absl::StatusCode::kInvalidArgument);
  request_.clear_jobs();
  ASSERT_TRUE(Publish().ok());
  ASSERT_TRUE(Open().ok());
  EXPECT_FALSE(core_->jobs().Find("train").ok());

  StageJob();
  request_.clear_jobs();
  Join();
  EXPECT_TRUE(Publish().ok());  // a retry leaves the new run alone
  Stage("b");
  ExpectRejected(absl::StatusCode::kFailedPrecondition);
}

TEST_F(PublishTest, ARetryCompletesAStepThatCrashedBetweenTransactions) {
  // The final names sort on both sides of the staging names.
  for (int i = 0; i < 140; ++i) Stage(absl::StrCat(i % 2 ? "a" : "z", i));
  kv_.txns_left = 1;
  Call call;
  core_->PublishRestore(request_, &reply_, now_, call.Done());
  ASSERT_FALSE(core_->Commit(now_).ok());

  kv_.txns_left = 100;
  ASSERT_TRUE(Open().ok());
  EXPECT_EQ(Tables().size(), staged_.size());
  ASSERT_TRUE(Publish().ok());
  ASSERT_TRUE(Open().ok());
  EXPECT_EQ(Tables(), staged_);
}

}  // namespace
}  // namespace paramo
