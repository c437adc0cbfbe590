#include "worker/data/labelled_data.h"

#include <filesystem>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "worker/data/example_files.h"
#include "worker/data/indexed_dataset.h"
#include "worker/data/label_set.h"

namespace paramo {
namespace {

absl::Status CheckClasses(ClassCounts counts, const ExampleFormat& format,
                          const std::string& file, const char* role) {
  const auto [examples, positives] = counts;
  if (examples == 0) {
    return absl::InvalidArgumentError(file + ": holds 0 examples");
  }
  if (format.regression) {
    LogInfo("%s data: %d examples", role, examples);
  } else if (positives == 0 || positives == examples) {
    return absl::InvalidArgumentError(absl::StrCat(
        file, ": all ", examples, " ", role, " examples have the same label; ",
        format.threshold.has_value() ? "change data.threshold"
                                     : "give more examples of both classes"));
  } else {
    LogInfo("%s data: %d examples, %d positive (%.1f %%)", role, examples,
            positives, 100.0 * positives / examples);
  }
  return absl::OkStatus();
}

}  // namespace

absl::Status CheckTestFiles(const DataPaths& paths) {
  if (paths.test_file.empty()) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const auto files, ListDataFiles(paths.file));
  PARAMO_ASSIGN_OR_RETURN(const auto tests, ListDataFiles(paths.test_file));
  for (const std::string& file : files) {
    std::error_code error;
    if (std::filesystem::equivalent(file, tests.front(), error)) {
      LogWarning(
          "%s is both training and test data, which inflates "
          "held_out_auc",
          file);
    }
  }
  return absl::OkStatus();
}

absl::Status CheckSplit(ClassCounts train, ClassCounts held_out,
                        const DataPaths& paths, const ExampleFormat& format) {
  PARAMO_RETURN_IF_ERROR(CheckClasses(train, format, paths.file, "training"));
  return CheckClasses(held_out, format,
                      paths.test_file.empty() ? paths.file : paths.test_file,
                      "held-out");
}

absl::StatusOr<LabelledData> LoadLabelledData(const DataPaths& paths,
                                              const ExampleFormat& format) {
  // First, so that a wrong test path is reported before a long read.
  PARAMO_RETURN_IF_ERROR(CheckTestFiles(paths));
  const bool split = paths.test_file.empty();
  const auto scaler = std::make_shared<FeatureScaler>(format);
  auto train = std::make_unique<ExampleStore>(paths.cache_dir, format, scaler);
  auto test = std::make_unique<ExampleStore>(paths.cache_dir, format, scaler);
  LabelSet labels(format);
  uint64_t fingerprint = 0;  // unfinished jobs depend on its formula
  uint64_t count = 0;
  bool in_test_file = false;
  const ExampleSink add = [&](const Example& example,
                              const Position& reader) -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(const Label label,
                            labels.Add(example.label, reader));
    const std::vector<Feature>& features = example.features;
    if (format.regression || !format.weight.empty()) {
      const float numbers[] = {label.target, example.weight};
      fingerprint += HashBytes64(numbers, sizeof(numbers));
    }
    fingerprint =
        Mix64(fingerprint + label.id) ^
        HashBytes64(features.data(), features.size() * sizeof(Feature));
    const bool held_out = split ? IsHeldOut(count) : in_test_file;
    ++count;
    if (!held_out) scaler->Observe(features);
    if (!held_out && format.regression) scaler->ObserveLabel(label.target);
    return (held_out ? test : train)->Append(label, example.weight, features);
  };
  PARAMO_RETURN_IF_ERROR(ReadExamples(paths.file, format, add));
  if (count == 0 || (split && !paths.one_site && test->examples() == 0)) {
    return absl::InvalidArgumentError(absl::StrCat(
        paths.file, ": holds ", count, " examples, too few to train on",
        split ? " and to hold one of twenty out" : ""));
  }
  in_test_file = true;
  if (!split)
    PARAMO_RETURN_IF_ERROR(ReadExamples(paths.test_file, format, add));

  PARAMO_ASSIGN_OR_RETURN(const uint8_t positive, paths.one_site
                                                      ? labels.PositiveOfPart()
                                                      : labels.Positive());
  train->set_positive(positive);
  test->set_positive(positive);
  if (!paths.one_site) {
    PARAMO_RETURN_IF_ERROR(CheckSplit({train->examples(), train->positives()},
                                      {test->examples(), test->positives()},
                                      paths, format));
  }
  return LabelledData{std::move(train), std::move(test),
                      Mix64(fingerprint + positive), labels.Names(positive),
                      scaler};
}

}  // namespace paramo
