#include "worker/data/labelled_data.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "worker/data/files/example_files.h"
#include "worker/data/label_set.h"
#include "worker/data/split/row_overlap.h"

namespace paramo {
namespace {

constexpr size_t kHashBytesInMemory = size_t{1} << 20;

// Some of the examples of a store, kept as runs of consecutive ones.
class StoreSubset final : public Dataset {
 public:
  explicit StoreSubset(std::unique_ptr<ExampleStore> store)
      : store_(std::move(store)) {}

  // Takes rows of the store in ascending order.
  void Add(uint32_t row) {
    const uint32_t skipped = row - examples_;
    if (runs_.back().skipped != skipped) runs_.push_back({examples_, skipped});
    ++examples_;
  }

  size_t examples() const override { return examples_; }
  size_t features() const override { return 0; }
  size_t classes() const override { return 2; }

  absl::Status Read(absl::Span<const uint32_t> indices, absl::Span<float> out,
                    absl::Span<int32_t> labels) const override {
    return store_->Read(RowsOf(indices), out, labels);
  }

  absl::Status Fill(Batch& batch) const override {
    auto indices = std::exchange(batch.indices, RowsOf(batch.indices));
    absl::Status status = store_->Fill(batch);
    batch.indices = std::move(indices);
    return status;
  }

 private:
  struct Run {
    uint32_t first = 0;    // index in the subset
    uint32_t skipped = 0;  // rows of the store before it
  };

  std::vector<uint32_t> RowsOf(absl::Span<const uint32_t> indices) const {
    std::vector<uint32_t> rows(indices.begin(), indices.end());
    for (uint32_t& row : rows) {
      row += std::ranges::upper_bound(runs_, row, {}, &Run::first)[-1].skipped;
    }
    return rows;
  }

  const std::unique_ptr<ExampleStore> store_;
  std::vector<Run> runs_ = {Run{0, 0}};
  uint32_t examples_ = 0;
};

// Unfinished jobs depend on this formula.
void AddToFingerprint(const Example& example, Label label,
                      const ExampleFormat& format, uint64_t& fingerprint) {
  const std::vector<Feature>& features = example.features;
  if (format.regression || !format.weight.empty()) {
    const float numbers[] = {label.target, example.weight};
    fingerprint += HashBytes64(numbers, sizeof(numbers));
  }
  fingerprint = Mix64(fingerprint + label.id) ^
                HashBytes64(features.data(), features.size() * sizeof(Feature));
}

// Reads all files once, and then divides their rows. Borrows its arguments.
class WholeData {
 public:
  WholeData(const DataPaths& paths, const ExampleFormat& format)
      : paths_(paths), format_(format) {}

  absl::Status Read() {
    PARAMO_ASSIGN_OR_RETURN(blocks_,
                            ListDataBlocks(paths_.file, format_, UINT64_MAX));
    PARAMO_ASSIGN_OR_RETURN(
        const auto tests,
        ListTestBlocks(paths_.test_file, format_, UINT64_MAX));
    const size_t train_blocks = blocks_.size();
    blocks_.insert(blocks_.end(), tests.begin(), tests.end());
    const RowHasher hasher(format_);
    std::vector<BlockRows> rows;
    const auto add = [&](const Example& example,
                         const Position& reader) -> absl::Status {
      PARAMO_ASSIGN_OR_RETURN(const Label label,
                              labels_.Add(example.label, reader));
      AddToFingerprint(example, label, format_, fingerprint_);
      const uint64_t before = rows.back().totals.contents;
      hasher.Add(example, rows.back());
      if (!tests.empty()) {
        const uint64_t hash = rows.back().totals.contents - before;
        PARAMO_RETURN_IF_ERROR(hashes_.Append(&hash, sizeof(hash)));
      }
      return store_->Append(label, example.weight, example.features);
    };
    const size_t needed = paths_.one_site || format_.earlier ? 1 : 2;
    for (const DataBlock& block : blocks_) {
      rows.emplace_back();
      PARAMO_RETURN_IF_ERROR(ReadBlock(block, format_, add).status());
      if (rows.size() <= train_blocks) rows.back().MoveSamplesTo(rows.front());
      if (rows.size() == train_blocks && store_->examples() < needed) {
        return absl::InvalidArgumentError(
            absl::StrCat(paths_.file, ": holds ", store_->examples(),
                         " examples, too few to train on"));
      }
    }
    PARAMO_RETURN_IF_ERROR(CheckOverlap(train_blocks, rows));
    split_ = RowSplit(format_, blocks_, train_blocks, std::move(rows));
    return absl::OkStatus();
  }

  absl::StatusOr<LabelledData> Divide() {
    PARAMO_ASSIGN_OR_RETURN(
        const uint8_t positive,
        paths_.one_site ? labels_.PositiveOfPart() : labels_.Positive());
    ExampleStore& all = *store_;
    auto train = std::make_unique<StoreSubset>(std::move(store_));
    auto test = MakeStore();
    all.set_positive(positive);
    test->set_positive(positive);
    uint64_t positives = 0;
    uint32_t row = 0;
    absl::Status status;
    for (size_t block = 0; block < blocks_.size(); ++block) {
      const uint32_t first = row;
      const auto visit = [&](const StoredExample& example) {
        if (split_.IsTraining(block, row - first)) {
          train->Add(row);
          positives += example.label.id == positive;
          scaler_->Observe(example.features);
          if (format_.regression) scaler_->ObserveLabel(example.label.target);
        } else if (status.ok() && split_.HoldsOut(block, row - first)) {
          status =
              test->Append(example.label, example.weight, example.features);
        }
        ++row;
      };
      PARAMO_RETURN_IF_ERROR(all.Scan(first, split_.rows(block), visit));
    }
    PARAMO_RETURN_IF_ERROR(status);
    if (!paths_.one_site) {
      PARAMO_RETURN_IF_ERROR(CheckSplit({train->examples(), positives},
                                        {test->examples(), test->positives()},
                                        paths_, format_));
    }
    return LabelledData{std::move(train),
                        std::move(test),
                        Mix64(fingerprint_ + positive),
                        labels_.Names(positive),
                        scaler_,
                        split_.rule(),
                        split_.files()};
  }

 private:
  // RowSplit compares only samples, which miss a small overlap. After a warning
  // here, it gets none of the test data, so that it does not warn again.
  absl::Status CheckOverlap(size_t train_blocks,
                            std::vector<BlockRows>& rows) const {
    if (train_blocks == rows.size()) return absl::OkStatus();
    uint64_t training = 0;
    for (size_t b = 0; b < train_blocks; ++b) training += rows[b].totals.rows;
    PARAMO_ASSIGN_OR_RETURN(const RowOverlap overlap,
                            CompareTestRows(hashes_, training));
    if (overlap.Exceeds(EstimateChance(rows.front().labelled, format_))) {
      WarnOfOverlap(overlap, "the training data");
      for (size_t b = train_blocks; b < rows.size(); ++b) rows[b].labelled = {};
    } else if (overlap.found > 0) {
      LogInfo(
          "%.0f of %.0f compared test rows equal a training row, which chance "
          "can explain",
          overlap.found, overlap.compared);
    }
    return absl::OkStatus();
  }

  std::unique_ptr<ExampleStore> MakeStore() const {
    return std::make_unique<ExampleStore>(paths_.cache_dir, format_, scaler_);
  }

  const DataPaths& paths_;
  const ExampleFormat& format_;
  // Shared with the stores.
  const std::shared_ptr<FeatureScaler> scaler_ =
      std::make_shared<FeatureScaler>(format_);
  std::unique_ptr<ExampleStore> store_ = MakeStore();
  LabelSet labels_{format_};
  std::vector<DataBlock> blocks_;
  SpillBuffer hashes_{paths_.cache_dir, kHashBytesInMemory};  // of all rows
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

absl::Status CheckSplit(ClassCounts train, ClassCounts held_out,
                        const DataPaths& paths, const ExampleFormat& format) {
  if (train.examples == 0 ||
      (held_out.examples == 0 && !paths.test_file.empty())) {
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
