#include "server/coordinator/snapshots/written_stores.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <string>

#include "paramo/v1/monitor.pb.h"

namespace paramo {
namespace {

bool ListsUrl(const v1::WrittenStores& list, const std::string& url) {
  return std::ranges::contains(list.stores(), url,
                               &v1::WrittenStores::Store::url);
}

TEST(WrittenStoresTest, AFullListAdmitsThatItLacksStores) {
  v1::WrittenStores list;
  for (int i = 0; i < 2000; ++i) {
    NoteWrittenStore("/" + std::to_string(i), {"t.erased-keys"}, list);
    ASSERT_EQ(ListsUrl(list, ""), i >= 512) << i;
  }
  ForgetWrittenStore("", list);
  EXPECT_EQ(list.stores_size(), 512);
  NoteWrittenStore("/1999", {"t.erased-keys"}, list);
  EXPECT_FALSE(ListsUrl(list, ""));
}

TEST(WrittenStoresTest, AnUpgradeAdmitsWhatTheLastReleaseMayHaveForgotten) {
  v1::StoredSnapshots outcomes;
  outcomes.add_recent()->set_url("/a");
  EXPECT_TRUE(ListsUrl(GetWrittenStores(outcomes), "/a"));
  EXPECT_TRUE(ListsUrl(GetWrittenStores(outcomes), ""));
}

TEST(WrittenStoresTest, AnOutdatedListDoesNotKnowTheTablesOfItsStores) {
  v1::WrittenStores list;
  NoteWrittenStore("/a", {"t.erased-keys"}, list);
  NoteLostWrites(list);
  EXPECT_TRUE(list.stores(0).has_unknown_tables());
  EXPECT_TRUE(ListsUrl(list, ""));
}

}  // namespace
}  // namespace paramo
