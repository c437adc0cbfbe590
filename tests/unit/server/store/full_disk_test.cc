// A store refuses writes on a full disk and continues once space is free.
#include <gtest/gtest.h>

#include <filesystem>
#include <memory>
#include <string>

#include "common/clock/clock.h"
#include "server/coordinator/kv/embedded_kv.h"
#include "server/store/meta_store.h"
#include "tests/unit/server/store/store_test_util.h"

namespace paramo {
namespace {

// The parameter is the free space in bytes. It is too small for the value, so
// the first write after opening fails, while the memtable is still empty.
class FullDisk : public testing::TestWithParam<size_t> {
 protected:
  void SetUp() override {
    if (!disk.mounted()) GTEST_SKIP() << "mounting a tmpfs needs root";
  }

  TempDir dir;
  SmallDisk disk{dir.path()};
  const std::string value = std::string(100'000, 'v');
};

INSTANTIATE_TEST_SUITE_P(FirstWrite, FullDisk, testing::Values(0, 50'000));

TEST_P(FullDisk, MetaStoreContinues) {
  ASSERT_TRUE(MetaStore::Open(dir.path()).value()->Put("old", value).ok());
  auto store = MetaStore::Open(dir.path()).value();
  const std::string large(3 << 20, 'v');  // exceeds the preallocated log
  for (const char* key : {"first", "second"}) {
    disk.Fill(GetParam());
    EXPECT_TRUE(absl::IsResourceExhausted(store->Put("refused", large)));
    EXPECT_TRUE(absl::IsResourceExhausted(store->Put("refused", large)));
    EXPECT_EQ(store->Get("old").value(), value);
    std::filesystem::remove(disk.ballast());
    EXPECT_TRUE(store->Put(key, value).ok());
  }
  store.reset();
  store = MetaStore::Open(dir.path()).value();
  for (const char* key : {"old", "first", "second"}) {
    EXPECT_EQ(store->Get(key).value(), value) << key;
  }
  EXPECT_FALSE(store->Get("refused").value().has_value());
}

TEST_P(FullDisk, CoordinatorStoreContinues) {
  EmbeddedKvOptions options;
  FakeClock clock;
  options.path = dir.path() + "/store";
  options.clock = &clock;
  auto store = OpenEmbeddedKv(options).value();
  const auto put = [&](const char* key) {
    KvTxn txn;
    txn.puts.push_back({.key = key, .value = value});
    return store->Txn(txn).status();
  };
  const auto reopen = [&] {
    store.reset();
    store = OpenEmbeddedKv(options).value();
  };
  ASSERT_TRUE(put("old").ok());
  reopen();
  disk.Fill(GetParam());
  EXPECT_TRUE(absl::IsUnavailable(put("refused")));
  std::filesystem::remove(disk.ballast());
  EXPECT_TRUE(put("new").ok());
  EXPECT_FALSE(OpenEmbeddedKv(options).ok()) << "the store must stay locked";

  const KvRange before = store->Range("").value();
  reopen();
  const KvRange after = store->Range("").value();
  EXPECT_EQ(after.revision, before.revision);
  ASSERT_EQ(after.entries.size(), 2U);
  EXPECT_EQ(after.entries[0].key, "new");
  EXPECT_EQ(after.entries[1].key, "old");
}

}  // namespace
}  // namespace paramo
