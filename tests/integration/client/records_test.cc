// The races of a record store, forced from callbacks against a real cluster.
#include "paramo/records.h"

#include <gtest/gtest.h>

#include <map>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "client/model/saved_records.h"
#include "client/records/commit_log.h"
#include "client/records/format.h"
#include "common/base/random.h"
#include "common/snapshot/repository.h"
#include "paramo/cluster.h"
#include "paramo/snapshot.h"
#include "paramo/v1/manifest.pb.h"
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
  // Two markers, the hint, the directory, and each "other" of the last epoch.
  EXPECT_EQ(CountRows(), 4U + kEpochCommits);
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

TEST_F(RecordsTest, TheHintMakesTheSearchOfAnOldStoreAsShortAsOfANewOne) {
  const auto count_requests = [&] {
    // The server would also count the probes of a stream that is slow.
    const uint64_t before = cluster_->stats().requests;
    EXPECT_EQ(Records(*cluster_, name_).List()->size(), 1U);
    return cluster_->stats().requests - before;
  };
  CommitOften(kEpochCommits + 1);
  const uint64_t young = count_requests();
  ASSERT_GT(young, 0U);
  CommitOften(7 * kEpochCommits);
  EXPECT_EQ(count_requests(), young);
}

TEST_F(RecordsTest, AWrongHintDoesNotChangeTheHead) {
  CommitOften(4 * kEpochCommits + 1);
  const Table table = *cluster_->OpenTable(name_);
  const std::function<bool()> never;
  const records::ByteRows rows(*cluster_, table, never);
  for (const std::string& hint :
       {records::EncodeHint(kEpochCommits), records::EncodeHint(3),
        records::EncodeHint(9 * kEpochCommits), records::EncodeHint(0),
        records::EncodeHint(records::kFirstChunkKey), std::string("garbage")}) {
    const records::BytesToWrite write = {records::kHintKey, hint};
    ASSERT_TRUE(rows.Write({&write, 1}).ok());
    EXPECT_EQ((*records::CommitLog().FetchHead(rows))->commit.number,
              4 * kEpochCommits + 1);
  }
}

class SavedRecordsTest : public RecordsTest {
 protected:
  using Values = std::map<std::string, std::string>;

  // The large record keeps the snapshots incremental.
  SavedRecordsTest() { Set("old", std::string(999 * records::kRowBytes, 'o')); }

  void Set(const std::string& name, const std::string& value) {
    ASSERT_TRUE(store_.Commit({{name, value}}).ok());
    values_[name] = value;
  }

  v1::ManifestTable Save() {
    const std::string name = name_ + "-" + std::to_string(++snapshots_);
    EXPECT_TRUE(
        CreateSnapshot(*cluster_, name, blobs_->url(), {.tables = {name_}})
            .ok());
    return SnapshotRepository(*blobs_).Load(name)->tables(0);
  }

  // Returns no values after an error.
  Values Read(const v1::ManifestTable& saved, const records::ByteRows* live) {
    const auto all = [](const std::string&) { return true; };
    const auto found = model::ReadSavedRecords(*blobs_, saved, all, live);
    Values values;
    if (!found.ok()) return values;
    for (const auto& [name, record] : found->value_or(RecordMap())) {
      values[name] = record.value;
    }
    return values;
  }

  using RecordMap = std::map<std::string, Record>;
  const std::unique_ptr<BlobStore> blobs_ =
      *OpenBlobStore(servers_->dir() + "/" + name_);
  const std::function<bool()> never_;
  int snapshots_ = 0;
  Values values_;
};

TEST_F(SavedRecordsTest, TheLiveStoreReplacesTheOldLayers) {
  const Table table = *cluster_->OpenTable(name_);
  const records::ByteRows live(*cluster_, table, never_);
  Save();
  Set("new", "1");
  v1::ManifestTable saved = Save();
  ASSERT_EQ(saved.layers_size(), 2);
  saved.mutable_layers(0)->mutable_rows(0)->set_id(1);  // a missing chunk
  const Values expected = values_;
  Set("new", "2");
  EXPECT_TRUE(Read(saved, &live) == expected);
  EXPECT_TRUE(Read(saved, nullptr).empty());
}

TEST_F(SavedRecordsTest, LaterCommitsAndStalledWritersDoNotChangeTheResult) {
  const Table table = *cluster_->OpenTable(name_);
  const records::ByteRows live(*cluster_, table, never_);
  const uint64_t seed = testing::UnitTest::GetInstance()->random_seed();
  SCOPED_TRACE("--gtest_random_seed=" + std::to_string(seed));
  BitGen random(seed);
  records::CommitLog log;
  std::vector<records::CommitRow> earlier;
  std::vector<std::pair<v1::ManifestTable, Values>> saves;
  const auto set_one = [&] {
    const size_t size = random.Below(8) == 0 ? 40 * records::kRowBytes : 1;
    Set(std::to_string(random.Below(4)),
        std::string(size, static_cast<char>('a' + random.Below(26))));
  };
  // Its row is the successor of an old commit, which may have been swept.
  const auto write_late = [&] {
    const std::string bytes = records::EncodeDirectory({{"x", {1, {}}}});
    const records::Extent directory = {records::MakeChunkKey(0, random.Next()),
                                       bytes.size(), records::Checksum(bytes)};
    const records::BytesToWrite write = {directory.key, bytes};
    ASSERT_TRUE(live.Write({&write, 1}).ok());
    const auto next = std::make_shared<records::Head>();
    next->commit = NextCommit(earlier[random.Below(earlier.size())],
                              random.Next(), directory);
    EXPECT_FALSE(*log.TryAppend(live, next));
  };
  for (int step = 0; step < 60; ++step) {
    const uint64_t action = step == 0 ? 0 : random.Below(6);
    if (action < 2) {
      earlier.push_back((*log.FetchHead(live))->commit);
      for (int i = action == 0 ? 1 : 40; i > 0; --i) set_one();
    } else if (action == 2) {
      write_late();
    } else {
      saves.emplace_back(Save(), values_);
      for (const auto& [saved, expected] :
           {saves.back(), saves[random.Below(saves.size())]}) {
        ASSERT_TRUE(Read(saved, &live) == expected) << "step " << step;
        ASSERT_TRUE(Read(saved, nullptr) == expected) << "step " << step;
      }
    }
  }
}

}  // namespace
}  // namespace paramo
