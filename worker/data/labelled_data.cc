#include "worker/data/labelled_data.h"

#include <algorithm>
#include <cmath>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "worker/data/cache/example_loader.h"
#include "worker/data/files/block_prefetch.h"
#include "worker/data/files/example_files.h"
#include "worker/data/label_set.h"
#include "worker/data/phase_progress.h"
#include "worker/data/split/test_matches.h"

namespace paramo {
namespace {

// Some of the examples of a store, kept as runs of consecutive ones.
class StoreSubset final : public StoredDataset {
 public:
  explicit StoreSubset(std::shared_ptr<const ExampleStore> store)
      : store_(std::move(store)) {}

  // Takes rows of the store in ascending order.
  void Add(uint32_t row) {
    const uint32_t skipped = row - examples_;
    if (runs_.back().skipped != skipped) runs_.push_back({examples_, skipped});
    ++examples_;
  }

  size_t examples() const override { return examples_; }

  absl::Status Fill(Batch& batch) const override {
    std::vector<uint64_t> rows = batch.indices;
    for (uint64_t& row : rows) {
      row += std::ranges::upper_bound(runs_, row, {}, &Run::first)[-1].skipped;
    }
    return store_->Fill(rows, batch);
  }

 private:
  struct Run {
    uint32_t first = 0;    // index in the subset
    uint32_t skipped = 0;  // rows of the store before it
  };

  // Shared by the training subset and the held-out subset.
  const std::shared_ptr<const ExampleStore> store_;
  std::vector<Run> runs_ = {Run{0, 0}};
  uint32_t examples_ = 0;
};

// Unfinished jobs depend on this formula.
void AddToFingerprint(const ExampleDigest& example, Label label,
                      const ExampleFormat& format, uint64_t& fingerprint) {
  if (format.regression || !format.weight.empty()) {
    const float numbers[] = {label.target, example.weight};
    fingerprint += HashBytes64(numbers, sizeof(numbers));
  }
  fingerprint = Mix64(fingerprint + label.id) ^ example.features_hash;
}

// Reads all files once, and then divides their rows. Borrows its arguments.
class WholeData {
 public:
  WholeData(const DataPaths& paths, const ExampleFormat& format)
      : paths_(paths), format_(format) {}

  absl::Status Read() {
    PARAMO_ASSIGN_OR_RETURN(const auto files,
                            ListTrainingFiles(paths_, format_));
    PARAMO_ASSIGN_OR_RETURN(blocks_,
                            DivideIntoBlocks(files, format_, UINT64_MAX));
    PARAMO_ASSIGN_OR_RETURN(
        const auto tests,
        ListTestBlocks(paths_.test_file, format_, UINT64_MAX));
    if (!tests.empty()) {  // they are read last
      PARAMO_RETURN_IF_ERROR(CheckFirstHeader(blocks_, format_));
      PARAMO_RETURN_IF_ERROR(CheckFirstHeader(tests, format_));
    }
    const size_t train_blocks = blocks_.size();
    blocks_.insert(blocks_.end(), tests.begin(), tests.end());
    const BlockPrefetch prefetch(blocks_);
    ExampleLoader loader(format_, labels_, *store_,
                         CacheForecast(paths_.cache_dir, blocks_, /*shares=*/1,
                                       format_.count_keys));
    std::vector<BlockRows> rows;
    const auto add = [&](const ExampleDigest& example,
                         Label label) -> absl::Status {
      PARAMO_RETURN_IF_ERROR(CheckExampleCount(store_->examples() + 1));
      AddToFingerprint(example, label, format_, fingerprint_);
      rows.back().Add(example.row);
      if (tests.empty()) return absl::OkStatus();
      return identities_.Append(example.row);
    };
    const size_t needed = paths_.one_site || format_.earlier ? 1 : 2;
    BadRowGuard guard(format_.max_bad_rows, blocks_);
    for (const DataBlock& block : blocks_) {
      rows.emplace_back();
      PARAMO_RETURN_IF_ERROR(loader.Load(block, add, &guard));
      skipped_.push_back(loader.bad_rows());
      scaler_->AddProfiles(loader.profiles());
      if (rows.size() <= train_blocks) rows.back().MoveSamplesTo(rows.front());
      if (rows.size() == train_blocks && store_->examples() < needed) {
        PARAMO_RETURN_IF_ERROR(CountBadRows());
        return absl::InvalidArgumentError(
            absl::StrCat(paths_.file, ": holds ", store_->examples(),
                         " examples, too few to train on"));
      }
    }
    loader.FinishPhase();
    PARAMO_RETURN_IF_ERROR(CountBadRows());
    const DistinctHashes sample = rows.front().labelled;
    split_ = RowSplit(format_, blocks_, train_blocks, std::move(rows));
    PARAMO_RETURN_IF_ERROR(split_.refusal());
    return tests.empty() ? absl::OkStatus()
                         : FindTrainedTestRows(train_blocks, sample);
  }

  absl::StatusOr<LabelledData> Divide() {
    PARAMO_ASSIGN_OR_RETURN(
        const uint8_t positive,
        paths_.one_site ? labels_.PositiveOfPart() : labels_.Positive());
    store_->set_positive(positive);
    auto train = std::make_unique<StoreSubset>(store_);
    auto test = std::make_unique<StoreSubset>(store_);
    uint64_t positives = 0;
    uint64_t test_positives = 0;
    const auto observed = [&](size_t) { return scaler_->observes_features(); };
    PhaseProgress progress("counting");
    for (size_t block = 0, first = 0; block < blocks_.size(); ++block) {
      const auto visit = [&](size_t place, StoredExample& example) {
        example.label.id = example.label.id == positive;
        if (split_.IsTraining(block, place)) {
          train->Add(first + place);
          positives += example.label.id;
          ObserveExample(example, format_, *scaler_);
        } else if (split_.HoldsOut(block, place) && !IsLeftOut(first + place)) {
          test->Add(first + place);
          test_positives += example.label.id;
        }
      };
      const auto advance = [&](size_t places) {
        const size_t done = first + places;
        return progress.Advance(done, 1.0 * done / store_->examples());
      };
      PARAMO_RETURN_IF_ERROR(
          store_->Scan(first, split_.rows(block), observed, visit, advance));
      first += split_.rows(block);
    }
    progress.Finish();
    scaler_->Finish();
    const ClassCounts counts = {train->examples(), positives};
    if (!paths_.one_site) {
      PARAMO_RETURN_IF_ERROR(CheckSplit(counts,
                                        {test->examples(), test_positives},
                                        paths_, format_, !is_trained_.empty()));
    }
    return LabelledData{std::move(train),
                        std::move(test),
                        Mix64(fingerprint_ + positive),
                        labels_.Names(positive),
                        scaler_,
                        split_.rule(),
                        split_.files(),
                        bad_rows_,
                        SumUpLabels(counts, *scaler_, format_)};
  }

 private:
  absl::Status CountBadRows() {
    PARAMO_ASSIGN_OR_RETURN(bad_rows_,
                            ReportBadRows(blocks_, skipped_, store_->examples(),
                                          format_.max_bad_rows));
    return absl::OkStatus();
  }

  absl::Status FindTrainedTestRows(size_t train_blocks,
                                   const DistinctHashes& sample) {
    for (size_t b = 0; b < train_blocks; ++b) first_test_row_ += split_.rows(b);
    std::vector<uint64_t>& known = split_.trained_tests();
    PARAMO_ASSIGN_OR_RETURN(
        const TestOverlap overlap,
        CompareTestRows(identities_, first_test_row_, known));
    PARAMO_ASSIGN_OR_RETURN(
        is_trained_, ChooseTrainedTestRows(overlap, sample, format_, known));
    return absl::OkStatus();
  }

  // `row` is a held-out row of the store.
  bool IsLeftOut(uint64_t row) const {
    return !is_trained_.empty() && is_trained_[row - first_test_row_];
  }

  const DataPaths& paths_;
  const ExampleFormat& format_;
  // Both are shared with the result.
  const std::shared_ptr<FeatureScaler> scaler_ =
      std::make_shared<FeatureScaler>(format_);
  const std::shared_ptr<ExampleStore> store_ = std::make_shared<ExampleStore>(
      paths_.cache_dir, format_, scaler_, paths_.threads);
  LabelSet labels_{format_};
  std::vector<DataBlock> blocks_;
  RowIdentities identities_{paths_.cache_dir};  // with a test file, of all rows
  uint64_t first_test_row_ = 0;
  std::vector<bool> is_trained_;       // by test row; may be empty
  std::vector<BlockBadRows> skipped_;  // by block that has been read
  BadRowCounts bad_rows_;
  RowSplit split_;
  uint64_t fingerprint_ = 0;
};

void LogClasses(ClassCounts counts, const ExampleFormat& format,
                const char* role) {
  const auto [examples, positives] = counts;
  if (format.regression || examples == 0) {
    LogInfo("%s data: %d examples", role, examples);
  } else {
    LogInfo("%s data: %d examples, %d positive (%.1f %%)", role, examples,
            positives, 100.0 * positives / examples);
  }
}

}  // namespace

absl::StatusOr<std::vector<DataFile>> ListTrainingFiles(
    const DataPaths& paths, const ExampleFormat& format) {
  return FindTrainingFiles(paths.file,
                           format.has_first_layout ? "" : paths.test_file);
}

void ObserveExample(const StoredExample& example, const ExampleFormat& format,
                    FeatureScaler& scaler) {
  scaler.Observe(example.features);
  if (format.regression) {
    scaler.ObserveLabel(example.label.target);
  } else if (!format.weight.empty()) {
    scaler.ObserveWeight(example.label.id != 0, example.weight);
  }
}

LabelTotals SumUpLabels(ClassCounts train, const FeatureScaler& scaler,
                        const ExampleFormat& format) {
  if (train.examples == 0) return {};
  if (format.regression) {
    const Moments labels = scaler.label_moments();
    return {train.examples, labels.mean, labels.deviation()};
  }
  const double positive = scaler.class_weight(/*is_positive=*/true);
  const double all = positive + scaler.class_weight(/*is_positive=*/false);
  const double share =
      all > 0 ? positive / all : 1.0 * train.positives / train.examples;
  return {train.examples, share, std::sqrt(share * (1 - share))};
}

absl::Status CheckSplit(ClassCounts train, ClassCounts held_out,
                        const DataPaths& paths, const ExampleFormat& format,
                        bool has_left_out) {
  if (train.examples == 0 ||
      (held_out.examples == 0 && !paths.test_file.empty() && !has_left_out)) {
    return absl::InvalidArgumentError(
        (train.examples == 0 ? paths.file : paths.test_file) +
        ": holds 0 examples");
  }
  const auto one_label = [&](ClassCounts counts) {
    return !format.regression &&
           (counts.positives == 0 || counts.positives == counts.examples);
  };
  if (one_label(train)) {
    const std::string problem =
        absl::StrCat(paths.file, ": all ", train.examples,
                     " training examples have the same label");
    if (format.earlier == nullptr || format.split == SplitRule::kOrder) {
      return absl::InvalidArgumentError(
          problem + (format.threshold.has_value()
                         ? "; change data.threshold"
                         : "; give more examples of both classes"));
    }
    LogWarning("%s", problem);
  }
  LogClasses(train, format, "training");
  LogClasses(held_out, format, "held-out");
  if (held_out.examples == 0) {
    LogWarning("no example is held out, so this run has no %s",
               format.regression ? "RMSE" : "AUC");
  } else if (one_label(held_out)) {
    LogWarning(
        "all %d held-out examples have the same label, so this run has no AUC",
        held_out.examples);
  }
  return absl::OkStatus();
}

absl::StatusOr<LabelledData> LoadLabelledData(const DataPaths& paths,
                                              const ExampleFormat& format) {
  WholeData data(paths, format);
  PARAMO_RETURN_IF_ERROR(data.Read());
  return data.Divide();
}

}  // namespace paramo
