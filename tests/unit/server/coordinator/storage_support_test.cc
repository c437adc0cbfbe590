// The coordinator's rules for tables with 16-bit storage.
#include <string>
#include <vector>

#include "common/base/build.h"
#include "gmock/gmock.h"
#include "server/coordinator/tables/storage_support.h"
#include "tests/unit/server/coordinator/core_test_util.h"

namespace paramo {
namespace {

using testing::AllOf;
using testing::HasSubstr;

class StorageSupportTest : public CoreTest {
 protected:
  absl::Status Create(v1::Storage storage) {
    v1::CreateTableRequest request = Table();
    request.mutable_spec()->set_storage(storage);
    v1::CreateTableReply reply;
    return Do(&Core::CreateTable, request, &reply);
  }

  absl::Status Register(const std::string& build,
                        const std::vector<std::string>& capabilities = {}) {
    v1::RegisterServerRequest request;
    request.set_incarnation(11);
    request.set_address("127.0.0.1:7701");
    request.set_build(build);
    for (const std::string& name : capabilities) request.add_capabilities(name);
    v1::RegisterServerReply reply;
    return Do(&Core::RegisterServer, request, &reply);
  }
};

TEST_F(StorageSupportTest, RefusesAnUnknownStorage) {
  EXPECT_CODE(kInvalidArgument, Create(static_cast<v1::Storage>(3)));
}

TEST_F(StorageSupportTest, RefusesATableWhileAnOldServerIsRegistered) {
  ASSERT_TRUE(Register("paramo 0.2.0").ok());
  const absl::Status status = Create(v1::STORAGE_BF16);
  EXPECT_CODE(kFailedPrecondition, status);
  EXPECT_THAT(std::string(status.message()),
              AllOf(HasSubstr("server 1 "), HasSubstr("upgrade")));
  EXPECT_EQ(published_->tables_size(), 0);
}

TEST_F(StorageSupportTest, RefusesOldServersWhileATableExists) {
  ASSERT_TRUE(Create(v1::STORAGE_F16).ok());
  ASSERT_TRUE(Open().ok());  // the rule outlives a restart
  for (const char* build : {"paramo 0.1.0", "paramo 0.2.0", "paramo 0.2.1"}) {
    const absl::Status status = Register(build);
    EXPECT_CODE(kFailedPrecondition, status);
    EXPECT_THAT(std::string(status.message()),
                AllOf(HasSubstr("table ads "), HasSubstr("upgrade")));
  }
  EXPECT_EQ(published_->servers_size(), 0);
  EXPECT_TRUE(Register(kBuild).ok());
}

TEST_F(StorageSupportTest, AdmitsAnOldServerBesideFloat32Tables) {
  ASSERT_TRUE(Create(v1::STORAGE_F32).ok());
  EXPECT_TRUE(Register("paramo 0.2.0").ok());
}

TEST_F(StorageSupportTest, KeepsANewRuleFromAnOldServer) {
  ASSERT_TRUE(Register("paramo 0.2.0").ok());
  v1::CreateTableRequest create = Table();
  create.mutable_spec()->mutable_rule()->set_name("uncorrected_adam");
  v1::CreateTableReply created;
  EXPECT_CODE(kFailedPrecondition, Do(&Core::CreateTable, create, &created));
  v1::AlterTableRequest alter;
  alter.set_name(create.spec().name());
  *alter.mutable_rule() = create.spec().rule();
  v1::Table altered;
  const absl::Status status = Do(&Core::AlterTable, alter, &altered);
  EXPECT_THAT(std::string(status.message()),
              HasSubstr("lacks rule uncorrected_adam"));

  v1::ClusterState state;
  *state.add_tables()->mutable_spec() = create.spec();
  v1::RegisterServerRequest old;
  old.set_build("paramo 0.2.0");
  EXPECT_FALSE(CheckServerSupportsTables(state, old).ok());
}

TEST(RuleSupportTest, AnOldServerHoldsOnlyTablesWithoutNewRuleOptions) {
  const auto refusal = [](const std::string& rule, const std::string& param,
                          double value) {
    v1::ClusterState state;
    v1::UpdateRule& stored =
        *state.add_tables()->mutable_spec()->mutable_rule();
    stored.set_name(rule);
    (*stored.mutable_params())[param] = value;
    v1::RegisterServerRequest server;
    server.set_build(kBuild);
    EXPECT_TRUE(CheckServerSupportsTables(state, server).ok());
    server.set_build("paramo 0.4.0");
    EXPECT_FALSE(SupportsAllTables(server));
    return std::string(CheckServerSupportsTables(state, server).message());
  };
  EXPECT_EQ(refusal("sgd", "weight_decay", 0), "");
  EXPECT_EQ(refusal("adamw", "weight_decay", 0.1), "");
  EXPECT_THAT(refusal("sgd", "weight_decay", 0.1),
              AllOf(HasSubstr("weight_decay"), HasSubstr("0.5.0")));
  EXPECT_THAT(refusal("adagrad", "initial_accumulator_value", 0.1),
              HasSubstr("initial_accumulator_value"));
  EXPECT_THAT(refusal("partial_rowwise_adam", "lr", 0.1),
              HasSubstr("rule partial_rowwise_adam"));
}

TEST_F(StorageSupportTest, TheLatestAdvertisedListDecidesAfterARestart) {
  ASSERT_TRUE(Register(kBuild, {"bundles"}).ok());
  ASSERT_TRUE(Open().ok());
  EXPECT_CODE(kFailedPrecondition, Create(v1::STORAGE_BF16));
  ASSERT_TRUE(Register("custom", {"16_bit_storage"}).ok());
  ASSERT_TRUE(Open().ok());
  v1::TableSpec spec;
  spec.set_storage(v1::STORAGE_BF16);
  EXPECT_TRUE(CheckServersSupportStorage(*published_, spec).ok());
}

TEST_F(StorageSupportTest, KeepsRowLimitsFromAnOldServer) {
  ASSERT_TRUE(Create(v1::STORAGE_F32).ok());
  v1::AlterTableRequest alter;
  alter.set_name("ads");
  v1::Table table;
  for (const uint32_t admit_after : {3, 1}) {
    alter.set_admit_after(admit_after);
    ASSERT_TRUE(Do(&Core::AlterTable, alter, &table).ok());
  }
  ASSERT_TRUE(Open().ok());
  EXPECT_THAT(std::string(Register("paramo 0.3.0").message()),
              HasSubstr("table ads has an altered admit_after"));
  v1::DropTableRequest drop;
  drop.set_name("ads");
  v1::DropTableReply dropped;
  ASSERT_TRUE(Do(&Core::DropTable, drop, &dropped).ok());
  ASSERT_TRUE(Create(v1::STORAGE_F32).ok());
  ASSERT_TRUE(Register("paramo 0.3.0").ok());

  EXPECT_CODE(kFailedPrecondition, Do(&Core::AlterTable, alter, &table));
  v1::CreateTableRequest create = Table();
  create.mutable_spec()->set_name("bounded");
  create.mutable_spec()->set_max_rows(100);
  v1::CreateTableReply created;
  EXPECT_CODE(kFailedPrecondition, Do(&Core::CreateTable, create, &created));
}

TEST(CheckServersSupportStorage, IgnoresOnlyRetiredServers) {
  v1::TableSpec spec;
  spec.set_storage(v1::STORAGE_BF16);
  v1::ClusterState state;
  v1::Server& server = *state.add_servers();
  server.set_id(1);
  server.set_build("paramo 0.1.0");
  server.set_status(v1::SERVER_STATUS_DOWN);
  EXPECT_FALSE(CheckServersSupportStorage(state, spec).ok());
  server.set_drained(true);
  EXPECT_TRUE(CheckServersSupportStorage(state, spec).ok());
  server.set_status(v1::SERVER_STATUS_UP);
  EXPECT_FALSE(CheckServersSupportStorage(state, spec).ok());
  server.set_status(v1::SERVER_STATUS_DOWN);
  state.add_shards()->add_in_sync()->set_server(1);
  EXPECT_FALSE(CheckServersSupportStorage(state, spec).ok());
}

}  // namespace
}  // namespace paramo
