// How a client learns that a full quota has refused its keys.
#include <gtest/gtest.h>

#include <cstdint>
#include <vector>

#include "paramo/v1/control.pb.h"
#include "paramo/v1/data.pb.h"
#include "tests/integration/client/counting_client.h"

namespace paramo {
namespace {

class ClientQuotaTest : public testing::Test {
 protected:
  void SetUp() override {
    ASSERT_TRUE(PushKey(next_key_++).ok());
    v1::SetQuotaRequest quota;
    quota.set_prefix("team.");
    quota.set_stored_bytes(1);
    ASSERT_TRUE(WaitUntil([&] {
      return servers_.coordinator()
          .Raw("/paramo.v1.Coordinator/SetQuota", quota.SerializeAsString())
          .ok();
    }));
    ASSERT_TRUE(WaitUntil([&] {
      return client_.cluster->HasFullQuota() && !PushKey(next_key_++).ok();
    }));
  }

  Status PushKey(uint64_t key) const {
    return client_.table.Push(std::vector{key}, gradient_).status();
  }
  Status AdmitKey(uint64_t key) const {
    const PushPart parts[] = {{client_.table, std::vector{key}, gradient_}};
    return client_.cluster->AdmitStepAsync(parts).get();
  }

  const test::TestCluster servers_{{.servers = 1, .shards = 1}};
  const test::CountingClient client_{servers_, "team.rows"};
  const std::vector<float> gradient_ =
      std::vector<float>(test::CountingClient::kDim, -1);
  uint64_t next_key_ = 0;
};

TEST_F(ClientQuotaTest, APushAndAnAdmissionReportAFullQuotaInAField) {
  for (const Status& refusal : {PushKey(next_key_), AdmitKey(next_key_)}) {
    EXPECT_EQ(refusal.code(), Code::kResourceExhausted);
    EXPECT_TRUE(refusal.details().is_quota_full) << refusal.ToString();
  }
  EXPECT_TRUE(AdmitKey(0).ok());
}

TEST_F(ClientQuotaTest, AServerSendsTheFieldAndTheTextOfReleasedClients) {
  v1::Request request;
  *request.add_push() =
      test::SimpleSection(client_.table.info().id, {next_key_}, gradient_);
  const auto reply = servers_.server(0).Push(request);
  ASSERT_TRUE(reply.ok()) << reply.status();
  ASSERT_EQ(reply->push_size(), 1);
  EXPECT_TRUE(reply->push(0).is_quota_full());
  EXPECT_TRUE(reply->push(0).message().starts_with("the quota of prefix "))
      << reply->push(0).message();
}

}  // namespace
}  // namespace paramo
