#include "worker/data/files/run_files.h"

#include <algorithm>
#include <map>
#include <span>
#include <string>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "worker/data/split/row_overlap.h"
#include "worker/data/split/training_summary.h"

namespace paramo {
namespace {

// Whether the data has the rows of `summary`, though perhaps in other files.
bool HasRowsOf(const TrainingSummary& summary, const DistinctHashes& data) {
  return CompareSamples({summary.sample}, data).share() > 0.99;
}

// Whether more of the training `rows` are old than the known files hold.
bool HasRewrittenFiles(const ExampleFormat& format, const RunFiles& run,
                       std::span<const BlockRows> rows) {
  double all = 0;
  double known = 0;
  for (size_t block = 0; block < rows.size(); ++block) {
    all += rows[block].totals.rows;
    if (run.repeated[block]) known += rows[block].totals.rows;
  }
  const RowOverlap old =
      CompareSamples(run.sample, {format.earlier->summary.sample});
  return all > 0 &&
         old.Exceeds(known / all + EstimateEarlierChance(run.sample, format));
}

void AddEarlierRuns(const ExampleFormat& format, bool distinct, RunFiles& run) {
  const TrainingSummary& summary = format.earlier->summary;
  // A stored model of reading version 1 may have no summary.
  const bool unknown = summary.files.empty() && format.reading_version == 1;
  if (!unknown && (std::ranges::includes(run.files, summary.files) ||
                   (distinct && HasRowsOf(summary, run.sample)))) {
    if (!summary.files.empty()) {
      LogInfo(
          "the data includes all data of the model's earlier runs, so this run "
          "trains on all of it again");
    }
    return;
  }
  if (format.count_keys && summary.totals.examples == 0) {
    LogWarning(
        "the model has no counts of its earlier data, so model.l2 is weighed "
        "against this run's rows alone and shrinks what was learned; train "
        "once on all of the data");
    return;
  }
  if (format.count_keys) run.mode = RunFiles::Mode::kIncrement;
  if (format.count_keys && run.has_rewritten_files) {
    LogWarning(
        "new or rewritten files repeat rows of earlier runs; these rows count "
        "again, which weakens model.l2. Keep each day in files of its own, or "
        "train on all of the data");
  }
  std::vector<uint64_t> all;
  std::ranges::set_union(run.files, summary.files, std::back_inserter(all));
  run.files.swap(all);
  DistinctHashes both;  // a row that stays in the window is not a second copy
  std::ranges::set_union(run.sample.smallest, summary.sample,
                         std::back_inserter(both.smallest));
  run.sample = {};
  run.sample.Merge(both);
}

}  // namespace

RunFiles IdentifyFiles(const ExampleFormat& format,
                       std::span<const DataBlock> blocks, size_t train_blocks,
                       std::span<const BlockRows> rows, bool distinct) {
  RunFiles run;
  if (format.earlier) run.trained_tests = format.earlier->summary.trained_tests;
  std::map<uint64_t, std::string> training;
  for (size_t first = 0, end = 0; first < blocks.size(); first = end) {
    uint64_t file = 0;
    do {
      if (end < train_blocks) run.sample.Merge(rows[end].labelled);
      file += rows[end++].totals.contents;
    } while (end < blocks.size() && blocks[end].begin != 0);
    const bool repeated =
        format.earlier != nullptr &&
        std::ranges::binary_search(format.earlier->summary.files, file);
    run.repeated.resize(end, repeated);
    run.fingerprints.resize(end, file);
    const std::string& path = blocks[first].path;
    // Even a Parquet file without rows has a footer.
    if (file == 0 && blocks[first].file_bytes == 0 &&
        path.ends_with(".parquet")) {
      run.refusal.Update(absl::InvalidArgumentError(
          path + " has no bytes; upload it again, or delete it"));
    }
    if (file == 0) continue;  // it has no rows
    if (first < train_blocks) {
      if (const auto [first_copy, is_new] = training.emplace(file, path);
          !is_new) {
        LogWarning("%s has the same rows as %s, so they are trained twice",
                   path, first_copy->second);
      }
    } else if (training.contains(file) && format.has_first_layout) {
      LogWarning(
          "%s is both training and test data%s, which inflates the held-out "
          "figures",
          path, training[file] == path ? "" : " (as " + training[file] + ")");
    } else if (training.contains(file)) {
      run.refusal.Update(absl::InvalidArgumentError(absl::StrCat(
          "the test file ", path, " has the same rows as ", training[file],
          ", and test data is never trained; leave that copy out of "
          "data.file")));
    } else if (repeated && !format.has_first_layout) {
      run.refusal.Update(absl::InvalidArgumentError(
          absl::StrCat("an earlier run trained on the test file ", path, "; ",
                       kTrainedTestAdvice)));
    }
  }
  for (const auto& [file, path] : training) run.files.push_back(file);
  if (format.earlier != nullptr) {
    run.has_rewritten_files =
        HasRewrittenFiles(format, run, rows.first(train_blocks));
    AddEarlierRuns(format, distinct, run);
  }
  return run;
}

}  // namespace paramo
