#include "worker/print_scores.h"

#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <charconv>
#include <cmath>
#include <cstdio>
#include <optional>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_replace.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/text/unicode.h"
#include "worker/data/bad_rows/bad_row_guard.h"
#include "worker/data/bad_rows/bad_row_report.h"
#include "worker/data/files/block_prefetch.h"
#include "worker/data/files/example_files.h"
#include "worker/data/phase_progress.h"
#include "worker/model/device/device_models.h"

namespace paramo {
namespace {

// Returns `text` as a field of RFC 4180.
std::string CsvField(absl::string_view text) {
  if (text.find_first_of(",\"\r\n") == absl::string_view::npos) {
    return std::string(text);
  }
  return absl::StrCat("\"", absl::StrReplaceAll(text, {{"\"", "\"\""}}), "\"");
}

// Finds numeric columns that are unlike the training data. Borrows `schema`.
class NumericColumns {
 public:
  explicit NumericColumns(const ModelSchema& schema)
      : format_(schema.format),
        profiles_(ProfilesByField(schema.statistics.columns, format_)),
        counts_(format_.numeric.size()) {
    for (const ColumnProfile& profile : profiles_) {
      ranges_.push_back(profile.PlausibleRange());
    }
  }

  void Clear() { std::ranges::fill(counts_, Counts()); }

  // `scaled` ends with the same features. An outlier has another key there.
  void Count(std::span<const Feature> features, const SparseFeatures& scaled) {
    size_t at = scaled.keys.size() - features.size();
    for (const auto& [key, value, field] : features) {
      if (field >= counts_.size()) break;
      Counts& counts = counts_[field];
      ++counts.values;
      counts.far += scaled.keys[at] != key ||
                    std::abs(scaled.values[at]) > Standardizer::kFarDeviations;
      counts.outside += ranges_[field].Excludes(value);
      ++at;
    }
  }

  void Add(const NumericColumns& other) {
    for (size_t f = 0; f < counts_.size(); ++f) {
      counts_[f].values += other.counts_[f].values;
      counts_[f].far += other.counts_[f].far;
      counts_[f].outside += other.counts_[f].outside;
    }
  }

  void LogWarnings() const {
    for (size_t f = 0; f < counts_.size(); ++f) {
      const auto [values, far, outside] = counts_[f];
      const std::string name = Quoted(format_.numeric[f]);
      if (values == 0) LogWarning("all values in column %s are missing", name);
      if (format_.scaling == Scaling::kStandard && 2 * far > values) {
        LogWarning(
            "%d of the %d values in column %s are more than %d standard "
            "deviations from the mean of the training data; check their unit",
            far, values, name, Standardizer::kFarDeviations);
      } else if (2 * outside > values) {
        LogWarning(
            "%d of the %d values in column %s are far outside the range of the "
            "training data, %g to %g; check their unit",
            outside, values, name, profiles_[f].min, profiles_[f].max);
      }
    }
  }

 private:
  struct Counts {
    uint64_t values = 0;
    uint64_t far = 0;      // from the mean
    uint64_t outside = 0;  // the plausible range
  };

  const ExampleFormat& format_;
  // By field.
  const std::vector<ColumnProfile> profiles_;
  std::vector<ValueRange> ranges_;
  std::vector<Counts> counts_;
};

// What the pieces of one prediction share.
struct Prediction {
  const ModelSchema& schema;
  FeatureModel& model;
  ExampleScorer& scorer;
  DeviceGroup* devices;
  const std::vector<DataBlock>& blocks;
  const ExampleFormat& format = schema.format;
  FeatureScaler scaler{format};
  NumericColumns numeric{schema};
  BadRowGuard guard{format.max_bad_rows, blocks};
  std::vector<BlockBadRows> skipped = {};  // by block, up to the current one
  uint64_t scored = 0;
  uint64_t printed = 0;  // also counts the bad rows
  PhaseProgress progress{"scoring"};
  // The input before the current block and in it, as fractions of all input.
  double earlier_input = 0;
  double block_input = 0;
  // Scores in a terminal show the progress themselves.
  const bool shows_progress = ::isatty(STDOUT_FILENO) == 0;
};

// Scores a piece of the file as one batch, and prints a line for each row.
class ScoredPiece final : public ExamplePiece {
 public:
  // About 2,000 of Criteo's rows. A larger batch fetches fewer keys per row.
  static constexpr size_t kTextBytes = size_t{512} << 10;

  explicit ScoredPiece(Prediction& all) : all_(all), numeric_(all.schema) {}

  void Clear() override {
    batch_.sparse.Clear();
    numeric_.Clear();
    ids_.clear();
    cells_.clear();
    lines_.clear();
  }

  void Add(const Example& example) override {
    all_.scaler.AppendScaled(example.features, batch_.sparse);
    numeric_.Count(example.features, batch_.sparse);
    ids_.push_back(example.id);
    cells_.insert(cells_.end(), example.cells.begin(), example.cells.end());
  }

  void Seal() override {
    batch_.size = ids_.size();
    if (batch_.size == 0) return;
    all_.model.Prepare(FeatureBatchOf(batch_), step_);
  }

  absl::Status Accept(size_t index, const Position&) override {
    if (refusal_.ok()) lines_.push_back({index});
    return absl::OkStatus();
  }

  // Finish returns a refusal, so that the rows before it get their lines.
  absl::Status Skip(const BadRow& row, const Position& position) override {
    if (refusal_.ok()) refusal_ = all_.guard.Admit(row, position);
    if (!refusal_.ok()) return absl::OkStatus();
    all_.skipped.back().Add(row, position.line());
    lines_.push_back({std::nullopt, row.id});
    return absl::OkStatus();
  }

  absl::Status Finish(double progress) override {
    std::vector<float> outputs;
    if (batch_.size > 0) {
      const auto on_unseen = [&](size_t e, uint32_t f) { KeepSample(e, f); };
      PARAMO_ASSIGN_OR_RETURN(outputs,
                              all_.scorer.Score(batch_, step_, on_unseen));
    }
    if (all_.devices != nullptr) PARAMO_RETURN_IF_ERROR(all_.devices->status());
    all_.guard.Advance(batch_.size, progress);
    all_.scored += batch_.size;
    all_.printed += lines_.size();
    if (all_.shows_progress) {
      PARAMO_RETURN_IF_ERROR(all_.progress.Advance(
          all_.printed, all_.earlier_input + progress * all_.block_input));
    }
    all_.numeric.Add(numeric_);
    PARAMO_RETURN_IF_ERROR(Print(outputs));
    return refusal_;
  }

 private:
  struct Line {
    std::optional<size_t> example;  // absent for a bad row
    std::string bad_id = {};
  };

  absl::Status Print(const std::vector<float>& outputs) const {
    std::string text;
    for (const auto& [example, bad_id] : lines_) {
      if (!all_.format.id.empty()) {
        text += CsvField(example ? ids_[*example] : absl::string_view(bad_id)) +
                ",";
      }
      if (!example.has_value()) {
        text += "nan\n";
        continue;
      }
      const double score = ScoreOfOutput(outputs[*example], all_.format);
      char digits[32];
      const auto end = std::to_chars(digits, std::end(digits), score,
                                     std::chars_format::general, 9);
      text.append(digits, end.ptr).push_back('\n');
    }
    std::fwrite(text.data(), 1, text.size(), stdout);
    return std::fflush(stdout) == 0 && std::ferror(stdout) == 0
               ? absl::OkStatus()
               : ErrnoStatus(errno, "writing the predictions");
  }

  void KeepSample(size_t example, uint32_t field) {
    const size_t cell = example * all_.format.fields() + field;
    const size_t line =
        std::ranges::find(lines_, example, &Line::example) - lines_.begin();
    all_.scorer.unseen().sample(field) =
        absl::StrCat(cells_.empty() ? "" : Quoted(cells_[cell]) + " ",
                     "in row ", all_.printed + line + 1);
  }

  Prediction& all_;
  Batch batch_;
  SparseStep step_;
  NumericColumns numeric_;
  std::vector<absl::string_view> ids_;
  std::vector<absl::string_view> cells_;  // [examples, fields], or none
  std::vector<Line> lines_;
  absl::Status refusal_;
};

// Returns a count for each multi-valued column.
std::vector<uint64_t> CountUnseenItems(const Prediction& all) {
  std::vector<uint64_t> counts(all.format.multi_valued.size());
  const size_t first = all.format.fields() - counts.size();
  for (size_t c = 0; c < counts.size(); ++c) {
    counts[c] = all.scorer.unseen().unseen(static_cast<uint32_t>(first + c));
  }
  return counts;
}

absl::Status ScoreBlocks(Prediction& all, const Threads& threads) {
  const PieceSink sink = {[&] { return std::make_unique<ScoredPiece>(all); },
                          threads, ScoredPiece::kTextBytes, /*is_prompt=*/true};
  SeparatorCheck separators(all.format);
  double input_bytes = 0;
  for (const DataBlock& block : all.blocks) input_bytes += block.bytes;
  const BlockPrefetch prefetch(all.blocks);
  for (const DataBlock& block : all.blocks) {
    all.earlier_input += all.block_input;
    all.block_input = block.bytes / std::max(input_bytes, 1.0);
    all.guard.StartBlock(block);
    all.skipped.emplace_back();
    PARAMO_ASSIGN_OR_RETURN(const BlockRead read,
                            ReadBlock(block, all.format, sink));
    PARAMO_RETURN_IF_ERROR(read.misread);
    PARAMO_RETURN_IF_ERROR(
        separators.Observe(read.separators, CountUnseenItems(all)));
  }
  return ReportBadRows(all.blocks, all.skipped, all.scored,
                       all.format.max_bad_rows)
      .status();
}

}  // namespace

absl::Status PrintScores(const WorkerOptions& options, ModelSchema schema,
                         TrainedRows rows) {
  ExampleFormat& format = schema.format;
  format.needs_label = false;
  // A share that suits a day of training data may be less than one row here.
  if (format.max_bad_rows.percent > 0) format.max_bad_rows.rows = 1;
  if (!options.id_column.empty()) {
    format.id = options.id_column == "none" ? "" : options.id_column;
  }
  if (!format.id.empty() && !format.csv()) {
    return absl::InvalidArgumentError("--id: LIBSVM files have no columns");
  }
  PARAMO_ASSIGN_OR_RETURN(const auto devices,
                          DeviceGroup::Open(options.device, "f32"));
  const auto model = devices != nullptr
                         ? MakeDeviceFeatureModel(schema.model, *devices)
                         : MakeFeatureModel(schema.model, options.job.threads);
  ExampleScorer scorer(*model, std::move(rows), format,
                       schema.statistics.label);
  PARAMO_ASSIGN_OR_RETURN(
      const auto blocks,
      ListDataBlocks(options.predict_file, format, UINT64_MAX));
  Prediction prediction = {schema, *model, scorer, devices.get(), blocks};
  prediction.scaler.Keep(schema.statistics);
  PARAMO_RETURN_IF_ERROR(ScoreBlocks(prediction, options.job.threads));
  if (prediction.shows_progress) prediction.progress.Finish();
  if (prediction.printed == 0) {
    return absl::InvalidArgumentError(options.predict_file +
                                      ": holds 0 examples");
  }
  WarnOfAbsentColumns(options.predict_file, format);
  prediction.numeric.LogWarnings();
  if (std::ranges::max(scorer.unseen().Shares()) > 0) {
    LogInfo("values that training never saw: %s", scorer.unseen().Describe());
  }
  for (const std::string& warning : scorer.unseen().Warnings(schema.unseen)) {
    LogWarning("%s", warning);
  }
  return absl::OkStatus();
}

}  // namespace paramo
