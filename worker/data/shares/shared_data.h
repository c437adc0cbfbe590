// The examples of a job whose workers each read only their share of the files
// (docs/adr/0026-workers-survey-their-shares.md).
#pragma once

#include <cstdint>
#include <memory>
#include <mutex>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/labelled_data.h"
#include "worker/data/shares/block_cache.h"
#include "worker/data/shares/share_layout.h"
#include "worker/data/shares/survey_records.h"

namespace paramo {

class SharedMatches;

// Life: held by a shared_ptr. Survey may be repeated until it succeeds.
class SharedData : public std::enable_shared_from_this<SharedData> {
 public:
  SharedData(ShareLayout layout, DataPaths paths, ExampleFormat format);

  const ShareLayout& layout() const { return layout_; }

  // Returns the whole data set, the same on every worker. Its training examples
  // are numbered share by share, and a block is read when first used. The
  // held-out examples and the scaler are those of LoadLabelledData, to which it
  // falls back if a block cannot be read alone.
  // Errors: those of LoadLabelledData, BlockCache and `exchange`.
  absl::StatusOr<LabelledData> Survey(const SurveyExchange& exchange);

 private:
  class View;
  // The training examples of one block.
  struct Piece {
    size_t block = 0;
    uint64_t first = 0;  // index in the training set
    // Of every kMarkStep-th one, the place in the block. Filled on first use.
    std::vector<uint32_t> marks = {};
  };

  absl::StatusOr<std::vector<std::string>> GatherCounts(
      const SurveyExchange& exchange);
  absl::StatusOr<ShareCounts> Count(size_t share,
                                    const SurveyExchange& exchange);
  // Returns the reason to read all data instead, or an empty string.
  absl::StatusOr<std::string> MergeCounts(
      const std::vector<std::string>& records);
  absl::StatusOr<std::string> ReviewProblem(size_t block,
                                            const std::string& problem);
  absl::Status Number(const std::vector<BlockCounts>& counts);
  absl::StatusOr<std::vector<BlockRows>> GatherRows(
      const SurveyExchange& exchange, SharedMatches& matches);
  bool IsInSample(size_t block, uint64_t place) const;
  void ListPieces();
  absl::StatusOr<ShareSummary> Summarize(size_t share, std::string& held_out);
  absl::Status PublishProfiles(size_t share, const SurveyExchange& exchange);
  absl::Status FetchProfiles(const SurveyExchange& exchange);
  absl::StatusOr<LabelledData> MergeSummaries(
      const std::vector<std::string>& records);
  absl::StatusOr<LabelledData> ReadWhole(const SurveyExchange& exchange) const;

  absl::StatusOr<uint64_t> FindRow(uint64_t index);
  absl::Status FillTraining(Batch& batch);
  absl::Status FillHeldOut(Batch& batch);
  absl::Status FetchHeldOut();

  const ShareLayout layout_;
  const DataPaths paths_;
  const ExampleFormat format_;
  const std::shared_ptr<FeatureScaler> scaler_;

  // Set by the survey.
  std::vector<uint64_t> first_examples_;  // by block, in file order; then all
  uint64_t held_out_step_ = 1;            // one in so many is evaluated
  uint32_t positive_ = 1;
  LabelNames names_;
  BadRowCounts bad_rows_;
  RowSplit split_;
  std::vector<bool> is_trained_;  // by evaluated test row; may be empty
  decltype(SurveyExchange::get) get_;

  std::mutex mutex_;  // guards the rest after the survey
  BlockCache cache_;
  std::vector<Piece> pieces_;  // share by share
  ExampleStore held_out_;
  size_t held_out_shares_ = 0;       // that are in held_out_
  uint64_t held_out_rows_ = 0;       // of those shares, also the trained ones
  uint64_t held_out_positives_ = 0;  // in held_out_
};

}  // namespace paramo
