#include "server/coordinator/tables/quotas.h"

#include <gtest/gtest.h>

#include <map>
#include <string>

#include "absl/strings/str_cat.h"
#include "common/base/build.h"
#include "common/routing/quotas.h"
#include "common/routing/record_table.h"
#include "common/snapshot/manifest.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/snapshot.pb.h"
#include "paramo/v1/stored.pb.h"

namespace paramo {
namespace {

// Server 1 leads shard 0, and server 2 leads shard 1. `ads.` may store 1,000
// bytes.
class QuotasTest : public ::testing::Test {
 protected:
  static constexpr uint32_t kIds = 1, kRecords = 2, kStaging = 3, kOther = 4;

  QuotasTest() {
    for (const uint32_t id : {1, 2}) {
      v1::Server& server = *state_.add_servers();
      server.set_id(id);
      server.set_status(v1::SERVER_STATUS_UP);
      server.set_build(kBuild);
      state_.add_shards()->set_primary(id);
    }
    for (const v1::TableSpec& spec :
         {Spec("ads.ids"), RecordStore("ads.model"),
          Spec(StagingTableName("ads.", 1, 0)), Spec("feed.ids")}) {
      v1::Table& table = *state_.add_tables();
      table.set_id(state_.tables_size());
      *table.mutable_spec() = spec;
    }
    EXPECT_TRUE(Set("ads.", 1000).ok());
  }

  static v1::TableSpec Spec(const std::string& name) {
    v1::TableSpec spec;
    spec.set_name(name);
    return spec;
  }
  static v1::TableSpec RecordStore(const std::string& name) {
    v1::TableSpec spec = Spec(name);
    spec.set_dim(kRecordTableDim);
    spec.set_seed(kRecordStoreSeed);
    return spec;
  }

  absl::Status Set(const std::string& prefix, uint64_t bytes) {
    v1::SetQuotaRequest request;
    request.set_prefix(prefix);
    request.set_stored_bytes(bytes);
    v1::Quota unused;
    return quotas_.Set(request, unused);
  }

  void Report(uint32_t server, const std::map<uint32_t, uint64_t>& bytes) {
    v1::QuotaReport report;
    report.add_shards(server - 1);
    report.mutable_table_bytes()->insert(bytes.begin(), bytes.end());
    (*report.mutable_traffic())["ads."];
    quotas_.OnReport(server, report);
  }

  v1::Quota::Stage StageAfter(absl::Duration time = kQuotaClosingTime) {
    quotas_.Review(state_, now_ += time);
    return cluster_.quotas(0).stage();
  }

  void Fill() {
    Report(1, {{kIds, 600}});
    Report(2, {{kIds, 600}});
    StageAfter();
    ASSERT_EQ(StageAfter(), v1::Quota::CLOSED);
  }

  absl::Status Create(const v1::TableSpec& spec) {
    v1::CreateTableRequest request;
    *request.mutable_spec() = Spec("feed.more");
    *request.add_further_specs() = spec;
    return quotas_.CheckNewTables(request, state_);
  }

  absl::Status Publish(uint32_t source, const std::string& name) {
    v1::PublishRestoreRequest request;
    auto& rename = *request.add_tables();
    rename.set_staging_id(source);
    rename.set_name(name);
    return quotas_.CheckPublication(request, state_);
  }

  v1::ClusterState state_;
  v1::StoredCluster cluster_;
  int stores_ = 0;
  Quotas quotas_{cluster_, [this] { ++stores_; }};
  absl::Duration now_;
};

TEST_F(QuotasTest, ATableHasTheQuotaOfItsPrefix) {
  ASSERT_TRUE(Set("b.", 1).ok() && Set("ad.", 1).ok());
  EXPECT_EQ(FindQuota(cluster_.quotas(), "ads.ids")->prefix(), "ads.");
  EXPECT_EQ(FindQuota(cluster_.quotas(), "ad.")->prefix(), "ad.");
  for (const char* name : {"a", "ads", "adsense", "c"}) {
    EXPECT_EQ(FindQuota(cluster_.quotas(), name), nullptr) << name;
  }
}

TEST_F(QuotasTest, RefusesBadAndOverlappingPrefixesAndTooManyQuotas) {
  EXPECT_TRUE(absl::IsInvalidArgument(Set("", 1)));
  EXPECT_TRUE(absl::IsInvalidArgument(Set("Ads", 1)));
  EXPECT_TRUE(absl::IsFailedPrecondition(Set("ads", 1)));
  EXPECT_TRUE(absl::IsFailedPrecondition(Set("ads.x", 1)));
  for (size_t i = 1; i < kQuotasMax; ++i) {
    ASSERT_TRUE(Set(absl::StrCat(i, "."), 1).ok());
  }
  EXPECT_TRUE(absl::IsResourceExhausted(Set("z", 1)));
  EXPECT_TRUE(Set("ads.", 0).ok() && Set("z", 1).ok());
}

TEST_F(QuotasTest, AQuotaClosesInTwoStagesAndIsStoredOnlyThen) {
  Report(1, {{kIds, 500}, {kOther, 9000}});
  Report(2, {{kStaging, 500}});
  EXPECT_EQ(StageAfter(), v1::Quota::OPEN);
  Report(2, {{kStaging, 501}});
  EXPECT_EQ(StageAfter(), v1::Quota::CLOSING);
  EXPECT_EQ(StageAfter(kQuotaClosingTime / 2), v1::Quota::CLOSING);
  EXPECT_EQ(StageAfter(kQuotaClosingTime / 2), v1::Quota::CLOSED);
  EXPECT_EQ(StageAfter(), v1::Quota::CLOSED);
  EXPECT_EQ(stores_, 3);
}

TEST_F(QuotasTest, Invariant2_AMissingShardKeepsAQuotaClosed) {
  Fill();
  state_.mutable_shards(1)->set_primary(1);  // the report of server 2 is void
  EXPECT_EQ(StageAfter(), v1::Quota::CLOSED);
  Quotas successor(cluster_, [] {});
  successor.Review(state_, now_);
  EXPECT_EQ(cluster_.quotas(0).stage(), v1::Quota::CLOSED);
  state_.mutable_shards(1)->set_primary(2);
  Report(2, {});
  EXPECT_EQ(StageAfter(), v1::Quota::OPEN);
}

TEST_F(QuotasTest, ADropCountsBeforeTheNextReport) {
  Fill();
  state_.mutable_tables()->DeleteSubrange(0, 1);
  state_.set_version(1);
  EXPECT_EQ(StageAfter(absl::ZeroDuration()), v1::Quota::OPEN);
}

TEST_F(QuotasTest, OnlyASufficientLimitOpensAQuota) {
  Fill();
  ASSERT_TRUE(Set("ads.", 1199).ok());
  EXPECT_EQ(cluster_.quotas(0).stage(), v1::Quota::CLOSED);
  ASSERT_TRUE(Set("ads.", 1200).ok());
  EXPECT_EQ(cluster_.quotas(0).stage(), v1::Quota::OPEN);
}

TEST_F(QuotasTest, AFullQuotaRefusesWhatAddsTables) {
  Fill();
  EXPECT_TRUE(absl::IsResourceExhausted(Create(Spec("ads.more"))));
  EXPECT_TRUE(Create(Spec("ads.ids")).ok());
  EXPECT_TRUE(Create(RecordStore("ads.mail")).ok());
  for (const uint32_t source : {0U, kStaging, kOther}) {
    EXPECT_TRUE(absl::IsResourceExhausted(Publish(source, "ads.new")));
  }
  EXPECT_TRUE(Publish(kIds, "ads.new").ok());
  EXPECT_TRUE(Publish(kIds, "feed.new").ok());
}

TEST_F(QuotasTest, BookkeepingTablesHaveALimitOfTheirOwn) {
  Fill();
  Report(1, {{kRecords, (64 << 20) + 1}});
  StageAfter();
  EXPECT_TRUE(absl::IsResourceExhausted(Create(RecordStore("ads.mail"))));
}

TEST_F(QuotasTest, AdmittedStepsHaveAnAllowanceAboveTheUseWhenItFilled) {
  const auto closes_steps_at = [&](uint64_t added) {
    Report(1, {{kIds, 600 + added}});
    StageAfter();
    return cluster_.quotas(0).closes_steps();
  };
  Fill();
  EXPECT_FALSE(closes_steps_at(kStepAllowanceBytesMin));
  EXPECT_TRUE(closes_steps_at(kStepAllowanceBytesMin + 1));
  EXPECT_FALSE(closes_steps_at(0));
  ASSERT_TRUE(Set("ads.", 1200).ok());
  EXPECT_FALSE(closes_steps_at(2 * kStepAllowanceBytesMin));  // it fills anew
}

}  // namespace
}  // namespace paramo
