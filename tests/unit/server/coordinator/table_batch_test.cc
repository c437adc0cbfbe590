// Requests that create or drop several tables.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "tests/unit/server/coordinator/core_test_util.h"

namespace paramo {
namespace {

class TableBatchTest : public CoreTest {
 protected:
  // Of the tables t0, t1 and so on.
  static v1::CreateTableRequest Batch(size_t count) {
    v1::CreateTableRequest request = Table("t0");
    for (size_t i = 1; i < count; ++i) {
      *request.add_further_specs() = Table(absl::StrCat("t", i)).spec();
    }
    return request;
  }

  void ExpectRefused(const v1::CreateTableRequest& request,
                     absl::StatusCode code, const std::string& start) {
    const uint64_t version = published_->version();
    v1::CreateTableReply reply;
    const absl::Status status = Do(&Core::CreateTable, request, &reply);
    EXPECT_EQ(status.code(), code);
    EXPECT_THAT(std::string(status.message()), testing::StartsWith(start));
    EXPECT_EQ(published_->version(), version);
  }
};

TEST_F(TableBatchTest, CreatesAllTablesInOneStateChange) {
  v1::CreateTableReply existing;
  ASSERT_TRUE(Do(&Core::CreateTable, Table("t2"), &existing).ok());
  const uint64_t version = published_->version();
  v1::CreateTableReply reply;
  ASSERT_TRUE(Do(&Core::CreateTable, Batch(300), &reply).ok());
  EXPECT_EQ(published_->version(), version + 1);
  ASSERT_EQ(reply.further_tables_size(), 299);
  EXPECT_TRUE(reply.further_tables(0).created());
  EXPECT_FALSE(reply.further_tables(1).created());
  EXPECT_EQ(reply.further_tables(1).table().id(), existing.table().id());
  ASSERT_TRUE(Open().ok());
  EXPECT_EQ(published_->tables_size(), 300);
}

TEST_F(TableBatchTest, NamesTheRefusedTableAndCreatesNone) {
  v1::CreateTableRequest invalid = Batch(3);
  invalid.mutable_further_specs(1)->set_dim(0);
  ExpectRefused(invalid, absl::StatusCode::kInvalidArgument, "table t2: dim");

  v1::CreateTableRequest twice = Batch(3);
  twice.mutable_further_specs(1)->set_name("t1");
  ExpectRefused(twice, absl::StatusCode::kInvalidArgument, "table t1: ");

  ExpectRefused(Batch(kTablesMax + 1), absl::StatusCode::kResourceExhausted,
                absl::StrCat("table t", kTablesMax, ": "));

  v1::CreateTableRequest other = Table("t1");
  other.mutable_spec()->set_dim(5);
  v1::CreateTableReply reply;
  ASSERT_TRUE(Do(&Core::CreateTable, other, &reply).ok());
  ExpectRefused(Batch(3), absl::StatusCode::kAlreadyExists, "table t1 exists");
  EXPECT_EQ(published_->tables_size(), 1);
}

TEST_F(TableBatchTest, DropsTheTablesWithTheGivenIdsInOneStateChange) {
  v1::CreateTableReply created;
  ASSERT_TRUE(Do(&Core::CreateTable, Batch(10), &created).ok());
  v1::DropTableRequest request;
  request.set_name("t0");
  request.set_id(created.table().id());
  for (const v1::CreateTableReply& one : created.further_tables()) {
    auto& entry = *request.add_further_tables();
    entry.set_name(one.table().spec().name());
    entry.set_id(one.table().id());
  }
  request.mutable_further_tables(0)->set_id(0);
  request.mutable_further_tables(1)->set_id(created.table().id());
  const uint64_t version = published_->version();
  for (int attempt = 0; attempt < 2; ++attempt) {
    v1::DropTableReply reply;
    ASSERT_TRUE(Do(&Core::DropTable, request, &reply).ok());
    EXPECT_EQ(published_->version(), version + 1);
    EXPECT_EQ(published_->tables_size(), 2);  // t1 and t2
  }
}

TEST_F(TableBatchTest, RefusesToDropMoreTablesThanCanExist) {
  v1::CreateTableReply created;
  ASSERT_TRUE(Do(&Core::CreateTable, Table("t0"), &created).ok());
  v1::DropTableRequest request;
  request.set_name("t0");
  for (size_t i = 0; i < kTablesMax; ++i) request.add_further_tables();
  v1::DropTableReply reply;
  EXPECT_TRUE(absl::IsInvalidArgument(Do(&Core::DropTable, request, &reply)));
  EXPECT_EQ(published_->tables_size(), 1);
}

}  // namespace
}  // namespace paramo
