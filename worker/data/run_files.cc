#include "worker/data/run_files.h"

#include <algorithm>
#include <map>
#include <string>

#include "common/base/log.h"
#include "worker/data/training_history.h"

namespace paramo {
namespace {

// Whether the data has the rows of `history`, though perhaps in other files.
bool HasRowsOf(const TrainingHistory& history, const DistinctHashes& data) {
  size_t compared = 0;
  size_t found = 0;
  for (const uint64_t hash : history.sample) {
    if (data.full() && hash > data.smallest.back()) break;
    ++compared;
    found += std::ranges::binary_search(data.smallest, hash);
  }
  return found > 0.99 * compared;
}

void AddHistory(const ExampleFormat& format, bool distinct, RunFiles& run) {
  const TrainingHistory& history = format.earlier->history;
  // A model of an earlier release has no history.
  const bool unknown = history.files.empty() && format.reading_version == 1;
  if (!unknown && (std::ranges::includes(run.files, history.files) ||
                   (distinct && HasRowsOf(history, run.sample)))) {
    return;
  }
  if (format.count_keys && history.totals.examples == 0) {
    LogWarning(
        "the model has no counts of its earlier data, so model.l2 is weighed "
        "against this run's rows alone and shrinks what was learned; train "
        "once on all of the data");
    return;
  }
  if (format.count_keys) run.mode = RunFiles::Mode::kIncrement;
  std::vector<uint64_t> all;
  std::ranges::set_union(run.files, history.files, std::back_inserter(all));
  run.files.swap(all);
  run.sample.Merge({history.sample});
}

}  // namespace

RunFiles IdentifyFiles(const ExampleFormat& format,
                       absl::Span<const DataBlock> blocks, size_t train_blocks,
                       absl::Span<const BlockRows> rows, bool distinct) {
  RunFiles run;
  std::map<uint64_t, std::string> training;
  for (size_t first = 0, end = 0; first < blocks.size(); first = end) {
    uint64_t file = 0;
    do {
      if (end < train_blocks) run.sample.Merge(rows[end].labelled);
      file += rows[end++].totals.contents;
    } while (end < blocks.size() && blocks[end].begin != 0);
    const bool repeated =
        format.earlier != nullptr &&
        std::ranges::binary_search(format.earlier->history.files, file);
    run.repeated.resize(end, repeated);
    if (file == 0) continue;  // it has no rows
    const std::string& path = blocks[first].path;
    if (first < train_blocks) {
      training[file] = path;
    } else if (training.contains(file)) {
      LogWarning(
          "%s is both training and test data%s, which inflates the held-out "
          "figures",
          path, training[file] == path ? "" : " (as " + training[file] + ")");
    } else if (repeated) {
      LogWarning(
          "an earlier run trained on the test file %s, which inflates the "
          "held-out figures",
          path);
    }
  }
  for (const auto& [file, path] : training) run.files.push_back(file);
  if (format.earlier != nullptr) AddHistory(format, distinct, run);
  return run;
}

}  // namespace paramo
