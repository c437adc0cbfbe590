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

// Runs first, so that a wrong test path is reported before a long read.
absl::Status CheckTestFiles(const DataPaths& paths) {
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

absl::Status CheckClasses(const ExampleStore& store, const std::string& file,
                          const char* role) {
  if (store.examples() == 0) {
    return absl::InvalidArgumentError(file + ": holds 0 examples");
  }
  if (store.positives() == 0 || store.positives() == store.examples()) {
    return absl::InvalidArgumentError(absl::StrCat(
        file, ": all ", store.examples(), " ", role,
        " examples have the same label; give more examples of both classes"));
  }
  LogInfo("%s data: %d examples, %d positive (%.1f %%)", role, store.examples(),
          store.positives(), 100.0 * store.positives() / store.examples());
  return absl::OkStatus();
}

}  // namespace

absl::StatusOr<LabelledData> LoadLabelledData(const DataPaths& paths,
                                              const ExampleFormat& format) {
  const bool split = paths.test_file.empty();
  if (!split) PARAMO_RETURN_IF_ERROR(CheckTestFiles(paths));
  const auto scaler = std::make_shared<FeatureScaler>(format);
  LabelledData data = {
      std::make_unique<ExampleStore>(paths.cache_dir, format, scaler),
      std::make_unique<ExampleStore>(paths.cache_dir, format, scaler)};
  data.scaler = scaler;
  const bool numeric = format.regression || format.threshold.has_value();
  LabelSet labels(format);
  uint64_t count = 0;
  bool in_test_file = false;
  const ExampleSink add = [&](const Example& example,
                              const Position& reader) -> absl::Status {
    uint8_t id = 0;
    double target = 0;
    if (numeric) {
      PARAMO_ASSIGN_OR_RETURN(target,
                              NumericLabel(example.label, format, reader));
      id = format.threshold.has_value() && target >= *format.threshold;
    } else {
      PARAMO_ASSIGN_OR_RETURN(id, labels.Add(example.label, reader));
    }
    const std::vector<Feature>& features = example.features;
    data.fingerprint =
        Mix64(data.fingerprint + id) ^
        HashBytes64(features.data(), features.size() * sizeof(Feature));
    const bool held_out = split ? IsHeldOut(count) : in_test_file;
    ++count;
    if (!held_out) scaler->Observe(features);
    return (held_out ? data.held_out : data.train)->Append(id, static_cast<float>(target), example);
  };
  PARAMO_RETURN_IF_ERROR(ReadExamples(paths.file, format, add));
  if (count == 0 ||
      (split && !paths.one_site && data.held_out->examples() == 0)) {
    return absl::InvalidArgumentError(absl::StrCat(
        paths.file, ": holds ", count, " examples, too few to train on",
        split ? " and to hold one of twenty out" : ""));
  }
  in_test_file = true;
  if (!split)
    PARAMO_RETURN_IF_ERROR(ReadExamples(paths.test_file, format, add));

  uint8_t positive = 1;
  if (!numeric) {
    PARAMO_ASSIGN_OR_RETURN(
        positive, paths.one_site ? labels.PositiveOfPart() : labels.Positive());
  }
  data.labels = labels.Names(positive);
  data.fingerprint = Mix64(data.fingerprint + positive);
  data.train->set_positive(positive);
  data.held_out->set_positive(positive);
  if (paths.one_site || format.regression) return data;
  PARAMO_RETURN_IF_ERROR(CheckClasses(*data.train, paths.file, "training"));
  PARAMO_RETURN_IF_ERROR(CheckClasses(
      *data.held_out, split ? paths.file : paths.test_file, "held-out"));
  return data;
}

}  // namespace paramo
