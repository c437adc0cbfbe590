#include "worker/data/shares/shared_data.h"

#include <algorithm>
#include <cmath>
#include <functional>
#include <map>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "worker/data/cell_text.h"
#include "worker/data/formats/csv_layout.h"
#include "worker/data/phase_progress.h"
#include "worker/data/shares/shared_matches.h"

namespace paramo {
namespace {

constexpr uint64_t kMarkStep = 32;
// Bounds what the held-out examples take in the cluster to about 200 MB.
constexpr uint64_t kHeldOutFeaturesMax = uint64_t{1} << 23;
constexpr uint64_t kHeldOutStride = 20;
// How far a share's fraction of positive examples may be from that of all.
constexpr double kSkewMax = 0.25;
// Releases 0.8.0 to 0.10.0 have stored this after the moments of a job with
// model.l2.
constexpr char kLacksUses[] = "the uses have their own record";

// The position of a label that another worker has read.
class Elsewhere final : public Position {
 public:
  explicit Elsewhere(const std::string& path) : path_(path) {}
  const std::string& path() const override { return path_; }
  size_t line() const override { return 1; }
  absl::Status Error(absl::string_view problem) const override {
    return absl::InvalidArgumentError(absl::StrCat(path_, ": ", problem));
  }

 private:
  const std::string& path_;
};

void Add(const ClassCounts& part, ClassCounts& sum) {
  sum.examples += part.examples;
  sum.positives += part.positives;
}

std::string EncodeWithoutCells(ShareCounts counts) {
  counts.problem = DropCells(counts.problem);
  for (BlockBadRows& block : counts.bad_rows) {
    for (BlockBadRows::Place& place : block.places) {
      place.problem = DropCells(place.problem);
    }
  }
  return EncodeRecord(counts);
}

}  // namespace

class SharedData::View final : public StoredDataset {
 public:
  using Filler = absl::Status (SharedData::*)(Batch&);
  View(std::shared_ptr<SharedData> data, Filler fill, size_t examples,
       size_t shares)
      : data_(std::move(data)),
        fill_(fill),
        examples_(examples),
        shares_(shares) {}

  size_t examples() const override { return examples_; }
  size_t shares() const override { return shares_; }

  absl::Status Fill(Batch& batch) const override {
    const std::lock_guard lock(data_->mutex_);
    return (*data_.*fill_)(batch);
  }

 private:
  const std::shared_ptr<SharedData> data_;
  const Filler fill_;
  const size_t examples_;
  const size_t shares_;
};

SharedData::SharedData(ShareLayout layout, DataPaths paths,
                       ExampleFormat format)
    : layout_(std::move(layout)),
      paths_(std::move(paths)),
      format_(std::move(format)),
      scaler_(std::make_shared<FeatureScaler>(format_)),
      cache_(layout_, format_, paths_, scaler_),
      held_out_(paths_.cache_dir, format_, scaler_, paths_.threads) {
  held_out_.set_positive(1);
}

// Which examples are held out depends on the rows of all blocks, so the
// summaries need a round of their own.
absl::StatusOr<LabelledData> SharedData::Survey(
    const SurveyExchange& exchange) {
  if (exchange.is_local) cache_.loader().forecast().ExpectAllShares();
  PARAMO_ASSIGN_OR_RETURN(auto records, GatherCounts(exchange));
  PARAMO_ASSIGN_OR_RETURN(const std::string problem, MergeCounts(records));
  if (!problem.empty()) {
    LogWarning("every worker reads all data, since a part of it gave: %s",
               problem);
    return ReadWhole(exchange);
  }
  SharedMatches matches(layout_, cache_, exchange);
  PARAMO_ASSIGN_OR_RETURN(auto rows, GatherRows(exchange, matches));
  DistinctHashes sample;
  for (size_t block = 0; block < layout_.train_blocks; ++block) {
    sample.Merge(rows[block].labelled);
  }
  split_ =
      RowSplit(format_, layout_.blocks, layout_.train_blocks, std::move(rows));
  PARAMO_RETURN_IF_ERROR(split_.refusal());
  ListPieces();
  const auto summarize = [&](size_t share) -> absl::StatusOr<std::string> {
    std::string held_out;
    PARAMO_ASSIGN_OR_RETURN(auto summary, Summarize(share, held_out));
    PARAMO_RETURN_IF_ERROR(
        exchange.put(SurveyTopic::kHeldOut, share, held_out));
    PARAMO_RETURN_IF_ERROR(PublishProfiles(share, exchange));
    PARAMO_RETURN_IF_ERROR(matches.PublishMatches(share));
    return EncodeRecord(summary);
  };
  PARAMO_ASSIGN_OR_RETURN(records,
                          exchange.gather(SurveyTopic::kSummary, summarize));
  PARAMO_RETURN_IF_ERROR(FetchProfiles(exchange));
  std::vector<uint64_t>& known = split_.trained_tests();
  PARAMO_ASSIGN_OR_RETURN(const TestOverlap overlap,
                          matches.FetchOverlap(known));
  PARAMO_ASSIGN_OR_RETURN(
      is_trained_, ChooseTrainedTestRows(overlap, sample, format_, known));
  get_ = exchange.get;
  return MergeSummaries(records);
}

// Only the worker that has read a bad cell knows its text.
absl::StatusOr<std::vector<std::string>> SharedData::GatherCounts(
    const SurveyExchange& exchange) {
  std::map<size_t, std::string> own;  // by share
  const auto count = [&](size_t share) -> absl::StatusOr<std::string> {
    PARAMO_ASSIGN_OR_RETURN(ShareCounts counts, Count(share, exchange));
    own[share] = EncodeRecord(counts);
    return EncodeWithoutCells(std::move(counts));
  };
  PARAMO_ASSIGN_OR_RETURN(auto records,
                          exchange.gather(SurveyTopic::kCounts, count));
  for (auto& [share, record] : own) records[share] = std::move(record);
  return records;
}

absl::StatusOr<ShareCounts> SharedData::Count(size_t share,
                                              const SurveyExchange& exchange) {
  ShareCounts counts;
  const bool skips_rows = format_.max_bad_rows.allows_any();
  BadRowGuard guard(format_.max_bad_rows, layout_.blocks);
  const BlockPrefetch prefetch = cache_.Prefetch(layout_.shares[share]);
  for (const size_t block : layout_.shares[share]) {
    PARAMO_RETURN_IF_ERROR(exchange.check());
    const auto loaded = cache_.Load(block, &guard);
    if (!loaded.ok()) {
      // Within a file, a wrong guess of a row's start looks like bad data, and
      // the guard may have counted such rows in an earlier block.
      const absl::Status& error = loaded.status();
      const DataBlock& part = layout_.blocks[block];
      const bool is_range =
          part.text != nullptr && part.bytes < part.file_bytes;
      if (!absl::IsInvalidArgument(error) || !(is_range || skips_rows)) {
        return error;
      }
      counts.problem = std::string(error.message());
      break;
    }
    counts.blocks.push_back((*loaded)->counts);
    if (skips_rows) counts.bad_rows.push_back((*loaded)->bad_rows);
    for (const std::string& label : (*loaded)->labels) {
      if (cache_.labels().numeric()) break;
      if (!std::ranges::count(counts.labels, label)) {
        counts.labels.push_back(label);
      }
    }
  }
  cache_.loader().FinishPhase();
  KeepFirstPlaces(counts.bad_rows);
  return counts;
}

absl::StatusOr<std::string> SharedData::MergeCounts(
    const std::vector<std::string>& records) {
  std::vector<BlockCounts> blocks(layout_.blocks.size());
  std::vector<BlockBadRows> skipped(blocks.size());
  std::vector<std::string> texts;
  std::map<size_t, std::string> problems;  // by block
  uint64_t all_examples = 0;
  for (size_t share = 0; share < records.size(); ++share) {
    PARAMO_ASSIGN_OR_RETURN(auto counts, DecodeCounts(records[share]));
    const std::vector<size_t>& own = layout_.shares[share];
    if (!counts.problem.empty() && counts.blocks.size() < own.size()) {
      problems[own[counts.blocks.size()]] = counts.problem;
      continue;
    }
    if (counts.blocks.size() != own.size()) {
      return absl::DataLossError("the data survey does not fit the files");
    }
    counts.bad_rows.resize(own.size());
    uint64_t examples = 0;
    for (size_t i = 0; i < own.size(); ++i) {
      blocks[own[i]] = counts.blocks[i];
      skipped[own[i]] = std::move(counts.bad_rows[i]);
      examples += counts.blocks[i].examples;
    }
    PARAMO_RETURN_IF_ERROR(CheckExampleCount(examples));
    all_examples += examples;
    texts.insert(texts.end(), counts.labels.begin(), counts.labels.end());
  }
  if (!problems.empty()) {
    return ReviewProblem(problems.begin()->first, problems.begin()->second);
  }
  PARAMO_ASSIGN_OR_RETURN(bad_rows_,
                          ReportBadRows(layout_.blocks, skipped, all_examples,
                                        format_.max_bad_rows));
  PARAMO_RETURN_IF_ERROR(Number(blocks));
  cache_.Expect(std::move(blocks));

  std::vector<uint32_t> ids;
  for (const std::string& text : texts) {
    PARAMO_ASSIGN_OR_RETURN(const Label label,
                            cache_.labels().Add(text, Elsewhere(paths_.file)));
    ids.push_back(label.id);
  }
  PARAMO_ASSIGN_OR_RETURN(positive_, cache_.labels().Positive());
  cache_.store().set_positive(positive_);
  for (size_t i = texts.size(); i-- > 0;) {
    (ids[i] == positive_ ? names_.positive : names_.negative) = texts[i];
  }
  return "";
}

// `block` is the first one that failed. All earlier blocks ended with a row, so
// this block starts with one, and only its end can be a wrong guess.
absl::StatusOr<std::string> SharedData::ReviewProblem(
    size_t block, const std::string& problem) {
  if (absl::StrContains(problem, kCutValueAdvice)) return problem;
  if (format_.max_bad_rows.allows_any()) {
    return absl::InvalidArgumentError(problem);
  }
  // The row may have been corrected since an earlier start wrote the record.
  PARAMO_RETURN_IF_ERROR(cache_.Load(block).status());
  return problem;
}

absl::Status SharedData::Number(const std::vector<BlockCounts>& counts) {
  const bool split = paths_.test_file.empty();
  first_examples_ = {0};
  uint64_t features = 0;
  for (size_t block = 0; block < counts.size(); ++block) {
    first_examples_.push_back(first_examples_.back() + counts[block].examples);
    if (split || block >= layout_.train_blocks) {
      features += counts[block].features + counts[block].examples;
    }
  }
  if (first_examples_.back() == 0) return CheckSplit({}, {}, paths_, format_);
  held_out_step_ =
      features / (split ? kHeldOutStride : 1) / kHeldOutFeaturesMax + 1;
  return absl::OkStatus();
}

absl::StatusOr<std::vector<BlockRows>> SharedData::GatherRows(
    const SurveyExchange& exchange, SharedMatches& matches) {
  std::vector<BlockRows> all(layout_.blocks.size());
  for (size_t block = 0; block < all.size(); ++block) {
    all[block].totals.rows =
        first_examples_[block + 1] - first_examples_[block];
  }
  if (format_.split == SplitRule::kOrder) return all;
  const auto describe = [&](size_t share) -> absl::StatusOr<std::string> {
    std::vector<BlockRows> rows;
    const BlockPrefetch prefetch = cache_.Prefetch(layout_.shares[share]);
    for (const size_t block : layout_.shares[share]) {
      PARAMO_ASSIGN_OR_RETURN(const auto* loaded, cache_.Load(block));
      rows.push_back(loaded->rows);
      if (block < layout_.train_blocks) rows.back().MoveSamplesTo(rows.front());
    }
    PARAMO_RETURN_IF_ERROR(matches.PublishTestRows(
        share, std::bind_front(&SharedData::IsInSample, this)));
    return EncodeRecord(rows);
  };
  PARAMO_ASSIGN_OR_RETURN(const auto records,
                          exchange.gather(SurveyTopic::kRows, describe));
  for (size_t share = 0; share < records.size(); ++share) {
    PARAMO_ASSIGN_OR_RETURN(auto rows, DecodeRows(records[share]));
    for (size_t i = 0; const size_t block : layout_.shares[share]) {
      if (i == rows.size() || rows[i].totals.rows != all[block].totals.rows) {
        return absl::DataLossError("the data survey does not fit the files");
      }
      all[block] = std::move(rows[i++]);
    }
  }
  return all;
}

bool SharedData::IsInSample(size_t block, uint64_t place) const {
  return Mix64(~(first_examples_[block] + place)) % held_out_step_ == 0;
}

void SharedData::ListPieces() {
  pieces_.clear();
  uint64_t next = 0;
  for (const std::vector<size_t>& share : layout_.shares) {
    for (const size_t block : share) {
      const uint64_t first = next;
      next += split_.CountTraining(block);
      if (next > first) pieces_.push_back({block, first});
    }
  }
}

absl::StatusOr<ShareSummary> SharedData::Summarize(size_t share,
                                                   std::string& held_out) {
  ShareSummary summary;
  FeatureScaler scaler(format_);
  const BlockPrefetch prefetch = cache_.Prefetch(layout_.shares[share]);
  PhaseProgress progress("counting");
  uint64_t rows = 0;
  double blocks = 0;
  for (const size_t block : layout_.shares[share]) {
    PARAMO_ASSIGN_OR_RETURN(const auto* loaded, cache_.Load(block));
    const auto needs_features = [&](size_t place) {
      return scaler.observes_features() || split_.HoldsOut(block, place);
    };
    const auto visit = [&](size_t place, StoredExample& example) {
      example.label.id = example.label.id == positive_;
      if (split_.IsTraining(block, place)) {
        Add({1, example.label.id}, summary.train);
        ObserveExample(example, format_, scaler);
      } else if (split_.HoldsOut(block, place) && IsInSample(block, place)) {
        Add({1, example.label.id}, summary.held_out);
        AppendToRecord(example, held_out);
      }
    };
    PARAMO_RETURN_IF_ERROR(cache_.store().Scan(
        loaded->first_row, loaded->counts.examples, needs_features, visit,
        [&](size_t places) {
          return progress.Advance(rows + places,
                                  blocks / layout_.shares[share].size());
        }));
    rows += loaded->counts.examples;
    ++blocks;
  }
  progress.Finish();
  summary.moments = scaler.Encode();
  return summary;
}

absl::Status SharedData::PublishProfiles(size_t share,
                                         const SurveyExchange& exchange) {
  ColumnProfiles profiles;
  for (const size_t block : layout_.shares[share]) {
    PARAMO_ASSIGN_OR_RETURN(const auto* loaded, cache_.Load(block));
    MergeProfiles(loaded->profiles, profiles);
  }
  scaler_->AddProfiles(profiles);
  return exchange.put(SurveyTopic::kProfiles, share, EncodeProfiles(profiles));
}

// A survey from before release 0.9.0 has no profiles.
absl::Status SharedData::FetchProfiles(const SurveyExchange& exchange) {
  ColumnProfiles profiles;
  for (size_t share = 0; share < layout_.shares.size(); ++share) {
    PARAMO_ASSIGN_OR_RETURN(const auto record,
                            exchange.get(SurveyTopic::kProfiles, share));
    PARAMO_RETURN_IF_ERROR(MergeEncodedProfiles(record.value_or(""), profiles));
  }
  scaler_->AddProfiles(profiles);
  return absl::OkStatus();
}

absl::StatusOr<LabelledData> SharedData::MergeSummaries(
    const std::vector<std::string>& records) {
  ShareSummary all;
  std::vector<ClassCounts> parts;
  scaler_->Clear();
  for (const std::string& record : records) {
    PARAMO_ASSIGN_OR_RETURN(const ShareSummary summary, DecodeSummary(record));
    PARAMO_RETURN_IF_ERROR(
        scaler_->Merge(absl::StripSuffix(summary.moments, kLacksUses)));
    Add(summary.train, all.train);
    Add(summary.held_out, all.held_out);
    parts.push_back(summary.train);
  }
  scaler_->Finish();
  if (!is_trained_.empty()) {
    if (is_trained_.size() != all.held_out.examples) {
      return absl::DataLossError("the data survey does not fit the files");
    }
    PARAMO_RETURN_IF_ERROR(FetchHeldOut());
    all.held_out = {held_out_.examples(), held_out_positives_};
  }
  PARAMO_RETURN_IF_ERROR(CheckSplit(all.train, all.held_out, paths_, format_,
                                    !is_trained_.empty()));
  if (held_out_step_ > 1) {
    LogWarning("evaluating on a sample of one in %d held-out examples",
               held_out_step_);
  }
  const double rate = 1.0 * all.train.positives / all.train.examples;
  const bool skewed = std::ranges::any_of(parts, [&](const ClassCounts& part) {
    return std::abs(part.positives - rate * part.examples) >
           kSkewMax * part.examples;
  });
  if (skewed) {
    LogWarning(
        "every worker reads all data, since the shares differ in their "
        "labels; to start faster, shuffle the data or use smaller files");
  }
  LabelledData data;
  data.train =
      std::make_unique<View>(shared_from_this(), &SharedData::FillTraining,
                             all.train.examples, skewed ? 1 : parts.size());
  data.held_out = std::make_unique<View>(
      shared_from_this(), &SharedData::FillHeldOut, all.held_out.examples, 1);
  data.labels = names_;
  data.scaler = scaler_;
  data.split = split_.rule();
  data.files = split_.files();
  data.bad_rows = bad_rows_;
  data.train_labels = SumUpLabels(all.train, *scaler_, format_);
  return data;
}

absl::StatusOr<LabelledData> SharedData::ReadWhole(
    const SurveyExchange& exchange) const {
  PARAMO_ASSIGN_OR_RETURN(LabelledData data, LoadLabelledData(paths_, format_));
  std::string own = absl::StrCat(data.fingerprint);
  PARAMO_ASSIGN_OR_RETURN(
      const auto all,
      exchange.gather(SurveyTopic::kWhole, [&](size_t) { return own; }));
  if (std::cmp_equal(std::ranges::count(all, own), all.size())) return data;
  return absl::InvalidArgumentError(
      paths_.file +
      " differs between the workers or has changed since the job started");
}

absl::StatusOr<uint64_t> SharedData::FindRow(uint64_t index) {
  Piece& piece =
      *std::prev(std::ranges::upper_bound(pieces_, index, {}, &Piece::first));
  PARAMO_ASSIGN_OR_RETURN(const auto* loaded, cache_.Load(piece.block));
  if (piece.marks.empty()) {
    for (uint32_t place = 0, n = 0; place < loaded->counts.examples; ++place) {
      if (split_.IsTraining(piece.block, place) && n++ % kMarkStep == 0) {
        piece.marks.push_back(place);
      }
    }
  }
  uint32_t place = piece.marks[(index - piece.first) / kMarkStep];
  for (uint64_t left = (index - piece.first) % kMarkStep; left > 0;) {
    left -= split_.IsTraining(piece.block, ++place);
  }
  return loaded->first_row + place;
}

absl::Status SharedData::FillTraining(Batch& batch) {
  std::vector<uint64_t> rows = batch.indices;
  for (uint64_t& row : rows) {
    PARAMO_ASSIGN_OR_RETURN(row, FindRow(row));
  }
  return cache_.store().Fill(rows, batch);
}

// Usually, only a worker that evaluates fetches the held-out examples.
absl::Status SharedData::FillHeldOut(Batch& batch) {
  PARAMO_RETURN_IF_ERROR(FetchHeldOut());
  return held_out_.Fill(batch.indices, batch);
}

absl::Status SharedData::FetchHeldOut() {
  for (; held_out_shares_ < layout_.shares.size(); ++held_out_shares_) {
    PARAMO_ASSIGN_OR_RETURN(auto record,
                            get_(SurveyTopic::kHeldOut, held_out_shares_));
    if (!record.has_value()) {
      PARAMO_RETURN_IF_ERROR(
          Summarize(held_out_shares_, record.emplace()).status());
    }
    std::string buffer;
    PARAMO_RETURN_IF_ERROR(DecodeExamples(*record, [&](const auto& example) {
      if (!held_out_.packer().CanPack(example.features)) {
        return absl::DataLossError("the data survey does not fit the files");
      }
      const uint64_t row = held_out_rows_++;
      if (row < is_trained_.size() && is_trained_[row]) return absl::OkStatus();
      held_out_positives_ += example.label.id;
      return held_out_.Append(
          example.label, example.weight, example.group,
          held_out_.packer().Pack(example.features, /*cells=*/{}, buffer));
    }));
  }
  return absl::OkStatus();
}

}  // namespace paramo
