#include "worker/model/score_sorter.h"

#include <algorithm>
#include <functional>
#include <queue>
#include <utility>

#include "common/base/status.h"

namespace paramo {
namespace {

// 8 KiB for each run, so that a billion examples need 16 MiB.
constexpr uint64_t kMergeReadExamples = 512;

// Reads the examples [next, end) of a file.
struct RunCursor {
  bool is_done() const { return at == buffer.size() && next == end; }

  absl::Status Take(const SpillBuffer& file, ScoredExample& example) {
    constexpr size_t kBytes = sizeof(ScoredExample);
    if (at == buffer.size()) {
      buffer.resize(std::min(kMergeReadExamples, end - next));
      PARAMO_RETURN_IF_ERROR(
          file.Read(next * kBytes, buffer.size() * kBytes, buffer.data()));
      next += buffer.size();
      at = 0;
    }
    example = buffer[at++];
    return absl::OkStatus();
  }

  uint64_t next = 0;
  uint64_t end = 0;
  std::vector<ScoredExample> buffer = {};
  size_t at = 0;  // in `buffer`
};

}  // namespace

void ScoreSorter::Add(const ScoredExample& example) {
  if (run_.size() == run_examples_) SpillRun();
  run_.push_back(example);
}

absl::Status ScoreSorter::Drain(
    absl::FunctionRef<void(const ScoredExample&)> visit) {
  if (runs_.size() == 0 && status_.ok()) {
    std::sort(run_.begin(), run_.end());
    for (const ScoredExample& example : run_) visit(example);
    return absl::OkStatus();
  }
  SpillRun();
  PARAMO_RETURN_IF_ERROR(status_);
  return MergeRuns(visit);
}

void ScoreSorter::SpillRun() {
  if (status_.ok()) {
    std::sort(run_.begin(), run_.end());
    status_ = runs_.Append(run_.data(), run_.size() * sizeof(ScoredExample));
  }
  run_.clear();
}

absl::Status ScoreSorter::MergeRuns(
    absl::FunctionRef<void(const ScoredExample&)> visit) {
  using Head = std::pair<ScoredExample, size_t>;  // with the index of its run
  std::priority_queue<Head, std::vector<Head>, std::greater<>> heads;
  std::vector<RunCursor> cursors;
  const auto advance = [&](size_t run) -> absl::Status {
    if (cursors[run].is_done()) return absl::OkStatus();
    ScoredExample example;
    PARAMO_RETURN_IF_ERROR(cursors[run].Take(runs_, example));
    heads.emplace(example, run);
    return absl::OkStatus();
  };
  const uint64_t examples = runs_.size() / sizeof(ScoredExample);
  for (uint64_t first = 0; first < examples; first += run_examples_) {
    cursors.push_back(
        {first, std::min<uint64_t>(first + run_examples_, examples)});
    PARAMO_RETURN_IF_ERROR(advance(cursors.size() - 1));
  }
  while (!heads.empty()) {
    const auto [example, run] = heads.top();
    heads.pop();
    visit(example);
    PARAMO_RETURN_IF_ERROR(advance(run));
  }
  return absl::OkStatus();
}

}  // namespace paramo
