// The races of a record store, forced from callbacks against a real cluster.
#include "paramo/records.h"

#include <gtest/gtest.h>

#include <memory>
#include <string>
#include <utility>

#include "client/records/commit_log.h"
#include "client/records/format.h"
#include "paramo/cluster.h"
#include "tests/integration/cluster/harness.h"

namespace paramo {
namespace {

using records::kEpochCommits;

// Takes two batches, between which a call polls RecordOptions::cancelled.
constexpr size_t kLargeBytes = 8200 * records::kRowBytes;

class RecordsTest : public testing::Test {
 protected:
  static void SetUpTestSuite() {
    servers_ =
        std::make_unique<test::TestCluster>(test::ClusterOptions{.servers = 1});
  }
  static void TearDownTestSuite() { servers_.reset(); }

  static std::unique_ptr<Cluster> Connect() {
    ConnectOptions options;
    options.addresses = servers_->coordinator().address();
    options.timeout = options.deadline = std::chrono::minutes(5);
    return *Cluster::Connect(options);
  }

  void CommitOften(uint64_t count) {
    for (uint64_t i = 0; i < count; ++i) {
      ASSERT_TRUE(store_.Commit({{"other", "x"}}).ok());
    }
  }

  size_t CountRows() {
    size_t rows = 0;
    RowScanner scanner = cluster_->OpenTable(name_)->Scan();
    for (RowBatch batch; *scanner.Next(batch);) rows += batch.keys.size();
    return rows;
  }

  static inline std::unique_ptr<test::TestCluster> servers_;
  static inline int tables_ = 0;
  const std::string name_ = "store" + std::to_string(++tables_);
  const std::unique_ptr<Cluster> cluster_ = Connect();
  const Records store_{*cluster_, name_};
};

TEST_F(RecordsTest, AStalledWriterLearnsItsOutcomeAfterItsRowIsDeleted) {
  CommitOften(1);
  const Table table = *cluster_->OpenTable(name_);
  const std::function<bool()> never;
  const records::ByteRows rows(*cluster_, table, never);
  records::CommitLog log;
  const auto head = *log.FetchHead(rows);
  const auto successor = [&](uint64_t id) {
    auto next = std::make_shared<records::Head>(*head);
    next->commit = NextCommit(head->commit, id, head->commit.directory);
    return next;
  };
  const auto winner = successor(1);
  const auto loser = successor(2);
  EXPECT_TRUE(*log.TryAppend(rows, winner));
  EXPECT_FALSE(*log.TryAppend(rows, loser));

  CommitOften(kEpochCommits);
  const uint64_t key = 2;
  ASSERT_EQ(table.Read({&key, 1})->counters[0].count, 0U);
  EXPECT_FALSE(*log.TryAppend(rows, loser));  // although its row is written
  EXPECT_TRUE(*log.TryAppend(rows, winner));
  EXPECT_EQ((*log.FetchHead(rows))->commit.number, 2 + kEpochCommits);
}

TEST_F(RecordsTest, TheChunksOfAWriterThatDiedAreSwept) {
  CommitOften(1);
  const auto has_written = [&] { return CountRows() > 100; };
  const Records dying(*cluster_, name_, {.cancelled = has_written});
  EXPECT_EQ(
      dying.Commit({{"large", std::string(kLargeBytes, 'a')}}).status().code(),
      Code::kCancelled);
  ASSERT_TRUE(cluster_->Flush().ok());
  ASSERT_GT(CountRows(), 8000U);

  CommitOften(2 * kEpochCommits - 1);
  // Two markers, the directory, and each "other" of the last epoch.
  EXPECT_EQ(CountRows(), 3U + kEpochCommits);
  EXPECT_EQ(store_.List()->size(), 1U);
}

TEST_F(RecordsTest, ASlowWriterRewritesChunksThatWereSwept) {
  CommitOften(1);
  bool overtaken = false;
  const auto overtake = [&] {
    if (!overtaken && CountRows() > 8000) {
      overtaken = true;
      CommitOften(2 * kEpochCommits);
      EXPECT_LT(CountRows(), 100U);
    }
    return false;
  };
  const Records slow(*cluster_, name_, {.cancelled = overtake});
  const std::string value(kLargeBytes, 'a');
  EXPECT_TRUE(slow.Commit({{"large", value}}, {{"large", 0}})->has_value());
  EXPECT_TRUE(overtaken);

  CommitOften(kEpochCommits);
  EXPECT_TRUE(store_.Get({"large"})->at("large").value == value);
}

TEST_F(RecordsTest, AReaderWhoseChunksAreDeletedReadsTheNewerCommit) {
  const std::string old(40 * records::kRowBytes, '1');  // not left to a sweep
  ASSERT_TRUE(store_.Commit({{"a", old}, {"b", "1"}, {"c", "1"}}).ok());
  std::map<std::string, std::string> values;
  const auto replace_once = [&](const std::string& name, size_t size) {
    if (values.empty()) {
      EXPECT_TRUE(store_.Commit({{"a", "22"}, {"b", std::nullopt}}).ok());
    }
    return values[name].assign(size, '\0').data();
  };
  const auto found = *store_.GetInto({"a", "b", "c"}, replace_once);
  EXPECT_EQ(found.size(), 2U);
  EXPECT_EQ(values["a"], "22");
  EXPECT_EQ(values["c"], "1");
}

}  // namespace
}  // namespace paramo
