#include "worker/data/cache/example_loader.h"

#include <memory>
#include <string>
#include <vector>

#include "common/base/status.h"
#include "common/hash/hash128.h"

namespace paramo {
namespace {

struct LoadTarget {
  const RowHasher& hasher;
  LabelSet& labels;
  ExampleStore& store;
  const ExampleLoader::Visit& visit;
  std::function<absl::Status(double progress)> on_progress;
  const ExampleFormat& format;
  ColumnProfiles& profiles;
  BlockBadRows& bad_rows;
  BadRowGuard* guard;
};

// Add does all work that takes time for each feature, so that the serial Accept
// only numbers the label and copies bytes.
class PackedExamples final : public ExamplePiece {
 public:
  explicit PackedExamples(const LoadTarget& target)
      : target_(target), profiler_(target.format) {}

  void Clear() override {
    digests_.clear();
    profiler_.Clear();
    bytes_.clear();
    offsets_.assign(1, 0);
  }

  void Add(const Example& example) override {
    const std::vector<Feature>& features = example.features;
    const absl::string_view bytes =
        target_.store.packer().Pack(features, example.cells, buffer_);
    digests_.push_back(
        {example.label, example.weight, features.size(),
         HashBytes64(features.data(), features.size() * sizeof(Feature)),
         target_.hasher.Hash(example), example.group});
    bytes_.append(bytes.data(), bytes.size());
    offsets_.push_back(bytes_.size());
    profiler_.Observe(example);
  }

  absl::Status Accept(size_t index, const Position& position) override {
    const ExampleDigest& digest = digests_[index];
    PARAMO_ASSIGN_OR_RETURN(const Label label,
                            target_.labels.Add(digest.label, position));
    PARAMO_RETURN_IF_ERROR(target_.visit(digest, label));
    return target_.store.Append(
        label, digest.weight, digest.group,
        {&bytes_[offsets_[index]], offsets_[index + 1] - offsets_[index]});
  }

  absl::Status Skip(const BadRow& row, const Position& position) override {
    target_.bad_rows.Add(row, position.line());
    if (target_.guard == nullptr) return absl::OkStatus();
    return target_.guard->Admit(row, position);
  }

  absl::Status Finish(double progress) override {
    if (target_.guard != nullptr) {
      target_.guard->Advance(digests_.size(), progress);
    }
    profiler_.MergeInto(target_.profiles);
    return target_.on_progress(progress);
  }

 private:
  const LoadTarget& target_;
  ColumnProfiler profiler_;
  std::vector<ExampleDigest> digests_;
  std::string bytes_;            // the packed features of all examples
  std::vector<size_t> offsets_;  // in bytes_
  std::string buffer_;
};

}  // namespace

absl::Status ExampleLoader::Load(const DataBlock& block, const Visit& visit,
                                 BadRowGuard* guard) {
  if (!progress_) progress_.emplace("reading the data");
  const auto on_progress = [&](double progress) -> absl::Status {
    const double bytes = input_bytes_ + progress * block.bytes;
    const double expected = forecast_.input_bytes();
    forecast_.Observe(bytes, store_.bytes());
    PARAMO_RETURN_IF_ERROR(forecast_.CheckRoom(bytes, store_.bytes()));
    return progress_->Advance(store_.examples(),
                              expected > 0 ? bytes / expected : 0);
  };
  profiles_.clear();
  bad_rows_ = {};
  if (guard != nullptr) guard->StartBlock(block);
  const LoadTarget target = {hasher_, labels_,   store_,    visit, on_progress,
                             format_, profiles_, bad_rows_, guard};
  const PieceSink sink = {
      [&] { return std::make_unique<PackedExamples>(target); },
      store_.threads()};
  PARAMO_ASSIGN_OR_RETURN(const BlockRead read,
                          ReadBlock(block, format_, sink));
  bad_rows_.lines = read.lines;
  if (guard != nullptr) {
    absl::Status misread = read.misread;
    misread.Update(separators_.Observe(read.separators));
    // A survey would take INVALID_ARGUMENT for a wrong guess of a row's start.
    if (!misread.ok()) return absl::FailedPreconditionError(misread.message());
  }
  MergeProfiles(read.types, profiles_);
  if (block.is_test) profiles_.clear();
  input_bytes_ += block.bytes;
  return absl::OkStatus();
}

void ExampleLoader::FinishPhase() {
  if (progress_) progress_->Finish();
  progress_.reset();
}

}  // namespace paramo
