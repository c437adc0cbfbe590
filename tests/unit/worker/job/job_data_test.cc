// The job file keys of docs/train/data.md, and keys of the wrong type or name.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "tests/fuzz/job_shapes.h"
#include "worker/job/job_columns.h"
#include "worker/job/job_file.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::StartsWith;

// A CSV job for DeepFM with `changes`. The value "-" removes a key.
absl::StatusOr<JobFile> ParseWith(const fuzz::JobShape& changes) {
  fuzz::JobShape shape = fuzz::ValidJobs()[0];
  for (const auto& [path, value] : changes) {
    fuzz::ErasePath(path, shape);
    if (value != "-") shape[path] = value;
  }
  return ParseJobFile(fuzz::YamlOf(shape), "f");
}

std::string ErrorWith(const fuzz::JobShape& changes) {
  return std::string(ParseWith(changes).status().message());
}

TEST(JobData, EveryKeyTakesOrRefusesEveryType) {
  size_t keys = 0;
  for (const fuzz::JobShape& valid : fuzz::ValidJobs()) {
    ASSERT_EQ(ParseJobFile(fuzz::YamlOf(valid), "f").status(),
              absl::OkStatus());
    for (const std::string& path : fuzz::KnownPaths(valid)) {
      ++keys;
      fuzz::JobShape shape = valid;
      fuzz::ErasePath(path, shape);
      std::vector<std::string> texts = {fuzz::YamlOf(shape)};
      for (const char* value : fuzz::kYamlValues) {
        shape[path] = value;
        texts.push_back(fuzz::YamlOf(shape));
      }
      for (const std::string& text : texts) {
        const absl::Status status = ParseJobFile(text, "f").status();
        if (status.ok()) continue;
        ASSERT_THAT(std::string(status.message()), StartsWith("f:1:")) << text;
        ASSERT_FALSE(absl::StrContains(status.message(), "not YAML")) << text;
      }
    }
  }
  EXPECT_GT(keys, 300);
}

TEST(JobData, NamesEveryMisspeltKey) {
  for (const fuzz::JobShape& valid : fuzz::ValidJobs()) {
    for (const auto& [path, value] : valid) {
      fuzz::JobShape shape = valid;
      shape.erase(path);
      shape[path + "x"] = value;
      EXPECT_THAT(
          std::string(
              ParseJobFile(fuzz::YamlOf(shape), "f").status().message()),
          HasSubstr(absl::StrCat(path, "x: unknown key; did you mean `",
                                 path.substr(path.rfind('.') + 1), "`")));
    }
  }
}

TEST(JobData, OnlyTheColumnsAndTheKindAreRequired) {
  const auto parse = [](const std::string& more) {
    return ParseJobFile(
        "job: a\nmodel: {kind: logistic}\n"
        "data: {format: csv, file: a, label: y, numeric: x}\n" +
            more,
        "f");
  };
  const JobFile job = parse("").value();
  EXPECT_EQ(job.epochs, 1);
  EXPECT_EQ(job.workers, 1);
  EXPECT_EQ(job.global_batch, 256);
  EXPECT_EQ(job.rule, "ftrl");
  EXPECT_EQ(parse("workers: 3").value().global_batch, 258);
  EXPECT_EQ(parse("workers: 4096").value().global_batch, 65536);
  EXPECT_EQ(parse("optimizer: {lr: 2}").value().rule_params.at("lr"), 2);
  for (const auto& [more, key] :
       {std::pair("optimizer: {rule: adam}", "lr"),
        {"early_stopping: {patience: 1}", "epochs"}}) {
    EXPECT_THAT(std::string(parse(more).status().message()), HasSubstr(key));
  }
}

TEST(JobData, AStatedRuleGetsNoneOfTheDefaultParameters) {
  const auto parse = [](const std::string& optimizer) {
    const std::string job =
        "job: a\nmodel: {kind: deepfm}\nworkers: 3\n"
        "data: {format: csv, file: a, label: y, numeric: x}\noptimizer: ";
    return ParseJobFile(job + optimizer, "f").value().rule_params;
  };
  EXPECT_EQ(parse("{lr: 1}").at("eps"), 1.0 / 256);
  EXPECT_FALSE(parse("{rule: adagrad, lr: 1}").contains("eps"));
}

TEST(JobData, ReadsTheKeysOfATable) {
  const auto job = ParseWith({{"data.file", "[a, b]"},
                              {"data.test_file", "[c]"},
                              {"data.categorical", "user"},
                              {"data.numeric", ""},
                              {"data.multi_valued", "tags"},
                              {"data.separator", "'::'"},
                              {"data.weight", "w"},
                              {"data.id", "user"},
                              {"data.threshold", "3.5"},
                              {"data.quote", "none"},
                              {"data.escape", "'\\'"},
                              {"model.hidden", "16"},
                              {"model.l2", "0.25"}});
  ASSERT_TRUE(job.ok()) << job.status();
  const ExampleFormat& format = job->example_format;
  EXPECT_EQ(job->data_file, "a\nb");
  EXPECT_EQ(job->test_file, "c");
  EXPECT_THAT(format.categorical, ElementsAre("user"));
  EXPECT_THAT(format.multi_valued, ElementsAre("tags"));
  EXPECT_EQ(format.separator, "::");
  EXPECT_EQ(format.weight, "w");
  EXPECT_EQ(format.id, "user");
  EXPECT_EQ(format.threshold, 3.5);
  EXPECT_EQ(format.quote, 0);
  EXPECT_EQ(format.escape, '\\');
  EXPECT_EQ(job->feature_model.fields, 2);
  EXPECT_THAT(job->feature_model.hidden, ElementsAre(16));
  EXPECT_EQ(job->l2, 0.25);
  EXPECT_EQ(job->patience, 1);
}

TEST(JobData, ReadsTheKeysForDirtyLogs) {
  const auto job =
      ParseWith({{"version", "\"3\""},
                 {"data.numeric", "[a1, 'b*']"},
                 {"data.dates", "{a1: day_first, b1: month_first}"},
                 {"data.positive", "buy"},
                 {"data.negative", "view"},
                 {"data.max_bad_rows", "0.5%"}});
  ASSERT_TRUE(job.ok()) << job.status();
  const ExampleFormat& format = job->example_format;
  EXPECT_EQ(format.dates.at("a1"), DateOrder::kDayFirst);
  EXPECT_EQ(format.dates.at("b1"), DateOrder::kMonthFirst);
  EXPECT_EQ(format.negative, "view");
  EXPECT_EQ(format.max_bad_rows.percent, 0.5);
  EXPECT_EQ(ParseWith({{"data.max_bad_rows", "7"}})
                .value()
                .example_format.max_bad_rows.rows,
            7);
}

TEST(JobData, RefusesWhatCannotWork) {
  const std::pair<fuzz::JobShape, const char*> cases[] = {
      {{{"data.label", ""}}, "data.label: expected a single value"},
      {{{"data.file", "[]"}}, "the list is empty"},
      {{{"data.categorical", "-"}}, "list the feature columns"},
      {{{"data.numeric", "[用户, 用户]"}}, "`用户` is named twice"},
      {{{"data.weight", "y"}}, "other than the label"},
      {{{"data.separator", "';'"}}, "there are none"},
      {{{"data.quote", "ab"}}, "data.quote: expected `none` or one"},
      {{{"data.quote", "';'"}, {"data.delimiter", "';'"}}, "differs from"},
      {{{"data.format", "parquet"}, {"data.quote", "none"}}, "not to parquet"},
      {{{"data.threshold", "3"}, {"data.positive", "5"}}, "keep one of them"},
      {{{"data.threshold", "3"}, {"model.task", "regression"}},
       "remove data.threshold"},
      {{{"data.auc_group", "y"}}, "other than the label"},
      {{{"data.auc_group", "user"}, {"model.task", "regression"}},
       "remove data.auc_group"},
      {{{"data.max_bad_rows", "0.01"}}, "such as 0.01%"},
      {{{"data.max_bad_rows", "101%"}}, "up to 100%"},
      {{{"data.max_bad_rows", "1"}, {"data.positive", "buy"}}, "data.negative"},
      {{{"data.negative", "0"}}, "another label in data.positive"},
      {{{"data.dates", "{a: day_first}"}}, "`a` is not in data.numeric"},
      {{{"data.numeric", "x"}, {"data.dates", "{x: dotted}"}}, "25.12.2024"},
      {{{"sync", "round:1"}}, "early_stopping: does not work with sync"},
  };
  for (const auto& [changes, message] : cases) {
    EXPECT_THAT(ErrorWith(changes), HasSubstr(message));
  }
}

TEST(JobColumns, AColumnGoesToItsNameOrTheMostSpecificPattern) {
  auto job = ParseWith({{"data.numeric", "['*', 'a*b']"},
                        {"data.categorical", "['C*', price]"},
                        {"data.multi_valued", "'C*_l*t'"},
                        {"data.weight", "w"},
                        {"data.id", "Cid"}});
  ASSERT_TRUE(job.ok()) << job.status();
  ASSERT_EQ(ExpandColumnPatterns({"", "Y", "w", "Cid", "C2", "C1", "cost",
                                  "Price", "a*b", "axb", "C3_list"},
                                 *job),
            absl::OkStatus());
  const ExampleFormat& format = job->example_format;
  EXPECT_THAT(format.numeric, ElementsAre("axb", "cost", "a*b"));
  EXPECT_THAT(format.categorical, ElementsAre("C1", "C2", "price"));
  EXPECT_THAT(format.multi_valued, ElementsAre("C3_list"));
  EXPECT_EQ(job->feature_model.fields, 7);
}

TEST(JobColumns, APatternMustMatch) {
  auto job = ParseWith({{"data.categorical", "'y*'"}});
  ASSERT_TRUE(job.ok()) << job.status();
  EXPECT_THAT(std::string(ExpandColumnPatterns({"y", "x"}, *job).message()),
              HasSubstr("`y*` matches no column"));
}

}  // namespace
}  // namespace paramo
