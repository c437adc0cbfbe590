#include "client/cli/commands/import_order.h"

#include <string>
#include <vector>

#include "gmock/gmock.h"

namespace paramo::cli {
namespace {

using testing::ElementsAre;
using testing::HasSubstr;

std::vector<size_t> PartOrder(const std::vector<std::string>& names) {
  return OrderByNumber(names).value_or(std::vector<size_t>());
}

std::string OrderRefusal(const std::vector<std::string>& names) {
  return std::string(OrderByNumber(names).status().message());
}

std::string SeriesRefusal(const std::vector<std::string>& paths) {
  return std::string(CheckSeriesAreComplete(paths).message());
}

TEST(OrderByNumber, ComparesNumbersAndNotText) {
  std::vector<std::string> names;
  for (const int number : {1, 10, 0, 2, 3, 4, 5, 6, 7, 8, 9}) {
    names.push_back("layers.3.shard_" + std::to_string(number) + ".fc1");
  }
  EXPECT_THAT(PartOrder(names), ElementsAre(2, 0, 3, 4, 5, 6, 7, 8, 9, 10, 1));
  EXPECT_THAT(PartOrder({"01/w.npy", "00/w.npy"}), ElementsAre(1, 0));
  EXPECT_THAT(PartOrder({"1", "0"}), ElementsAre(1, 0));
}

TEST(OrderByNumber, CountsFromOneOnlyInASeries) {
  EXPECT_THAT(PartOrder({"w-2-of-2", "w-1-of-2"}), ElementsAre(1, 0));
  EXPECT_THAT(PartOrder({"w-0-of-2", "w-1-of-2"}), ElementsAre(0, 1));
  EXPECT_THAT(OrderRefusal({"w1", "w2"}), HasSubstr("part 0 is missing"));
}

TEST(OrderByNumber, RefusesGapsAndDuplicates) {
  EXPECT_THAT(OrderRefusal({"w0", "w1", "w3"}),
              HasSubstr("part 2 is missing before `w3`"));
  EXPECT_THAT(OrderRefusal({"w0", "w0", "w1"}), HasSubstr("occurs twice"));
  EXPECT_THAT(OrderRefusal({"w0", "w1", "w01"}), HasSubstr("same number"));
}

TEST(OrderByNumber, RefusesNamesThatDifferElsewhere) {
  for (const std::vector<std::string>& names :
       std::vector<std::vector<std::string>>{{"a", "b"},
                                             {"w", "w1"},
                                             {"w0", "w"},
                                             {"w0", "w1", ""},
                                             {"w0", "w1", "v2"},
                                             {"w0.weight", "w0.scale"},
                                             {"l0.w0", "l0.w1", "l1.w2"},
                                             {"w0", "w99999999999999999999"}}) {
    EXPECT_THAT(OrderRefusal(names), HasSubstr("differ in one number only"))
        << names.back();
  }
}

TEST(CheckSeriesAreComplete, NeedsEveryFileOfASeries) {
  EXPECT_EQ(SeriesRefusal({"m-01-of-02.st", "m-02-of-02.st", "other.st"}), "");
  EXPECT_EQ(SeriesRefusal({"1-of-3/w0", "best-of-5", "1-of-them"}), "");
  EXPECT_THAT(SeriesRefusal({"m-1-of-3.st", "m-2-of-3.st", "m-2-of-3.st"}),
              HasSubstr("only 2 of the 3 files `m-*-of-3.st`"));
}

}  // namespace
}  // namespace paramo::cli
