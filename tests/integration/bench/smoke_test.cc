// Every bench of `paramo bench` runs, and every line that it writes is whole.
// Figures are not looked at: sizes are tiny, and time is the machine's.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>

#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "nlohmann/json.hpp"
#include "tests/kit/files.h"
#include "tests/kit/program.h"
#include "tests/paths.h"

namespace paramo::bench {
namespace {

using ::testing::Contains;

std::vector<std::string> Lines(const std::string& path) {
  std::ifstream in(path);
  EXPECT_TRUE(in) << path;
  std::vector<std::string> lines;
  for (std::string line; std::getline(in, line);) lines.push_back(line);
  return lines;
}

void RunParamoBench(std::vector<std::string> args) {
  args.insert(args.begin(), "bench");
  const test::Ran ran = test::RunBinary("paramo", args);
  EXPECT_EQ(ran.outcome, "exit status 0") << ran.output;
}

bool IsNumber(const nlohmann::json& value) {
  return value.is_number() && value.get<double>() >= 0;
}

void ExpectWhole(const nlohmann::json& row, const std::string& bench,
                 const std::vector<std::string>& docs) {
  ASSERT_EQ(row.size(), 14u);
  EXPECT_EQ(row.at("bench"), bench);
  EXPECT_NE(row.at("case"), "");
  EXPECT_NE(row.at("unit"), "");
  // In a short run of `large`, nothing may reach the disk or be answered.
  EXPECT_TRUE(bench == "large" ? IsNumber(row.at("value"))
                               : row.at("value") > 0);
  EXPECT_TRUE(IsNumber(row.at("cpu")));
  EXPECT_TRUE(IsNumber(row.at("spread")));
  EXPECT_TRUE(row.at("noisy").is_boolean());
  const bool floor = row.at("floor") != "";
  EXPECT_EQ(IsNumber(row.at("floor_value")), floor);
  EXPECT_EQ(IsNumber(row.at("ratio")), floor);
  const bool target = row.at("op") != "";
  EXPECT_EQ(IsNumber(row.at("target")), target);
  EXPECT_EQ(row.at("met").is_boolean(), target);
  const std::string heading = row.at("explained_in");
  if (heading.empty()) return;
  EXPECT_THAT(docs, Contains("## " + heading));
}

// What is typed behind `paramo bench`.
class SmokeTest : public ::testing::TestWithParam<const char*> {};

TEST_P(SmokeTest, WritesWholeLines) {
  std::vector<std::string> args = absl::StrSplit(GetParam(), ' ');
  const std::string bench = args[0];
  const test::TempDir dir;
  const std::string name = dir.path() + "/bench";
  const std::vector<std::string> tiny = {"--smoke",  "--json", name + ".jsonl",
                                         "--rounds", "1",      "--time",
                                         "10ms",     "--wait", "0s"};
  args.insert(args.end(), tiny.begin(), tiny.end());
  RunParamoBench(std::move(args));

  const std::vector<std::string> lines = Lines(name + ".jsonl");
  std::vector<std::string> docs =
      Lines(test::SourcePath("docs/reference/benchmarks.md"));
  const auto profiles = Lines(test::SourcePath("docs/internals/profiles.md"));
  docs.insert(docs.end(), profiles.begin(), profiles.end());
  EXPECT_GE(lines.size(), 2u);
  for (const std::string& line : lines) {
    SCOPED_TRACE(line);
    ExpectWhole(nlohmann::json::parse(line), bench, docs);
  }
}

std::string NameOf(const ::testing::TestParamInfo<const char*>& bench) {
  std::string name;
  for (const char c : absl::string_view(bench.param)) {
    if (absl::ascii_isalnum(c)) name += c;
  }
  return name;
}

INSTANTIATE_TEST_SUITE_P(
    Benches, SmokeTest,
    ::testing::Values(
        "floors", "wire", "wire --lane shm", "rows", "rows --codec bf16",
        "rows --codec int8", "rows --lane shm", "rows --memory-budget",
        "latency", "latency --write-behind", "overload", "store", "scale",
        "scale --large", "snapshot", "allreduce", "large",
        "large --servers 2 --tables 3 --keys zipf --skip resident"),
    NameOf);

TEST(LargeTest, RefusesATableThatTheDiskCannotHoldAndLeavesNothing) {
  const test::TempDir dir;
  const test::Ran ran = test::RunBinary(
      "paramo", {"bench", "large", "--rows=1e3,1e12", "--dim=1024"},
      {"TMPDIR=" + dir.path()});
  EXPECT_THAT(ran.outcome, ::testing::MatchesRegex("exit status [1-9]"));
  EXPECT_THAT(ran.output, ::testing::HasSubstr("1e12 rows need"));
  EXPECT_THAT(ran.output, ::testing::Not(::testing::HasSubstr("1e3 rows")));
  EXPECT_TRUE(std::filesystem::is_empty(dir.path()));
}

// `all` would take minutes; but it has read its list when it says this.
TEST(AllTest, KnowsTheFlagsOfItsBenches) {
  RunParamoBench({"all", "--check-config"});
}

}  // namespace
}  // namespace paramo::bench
