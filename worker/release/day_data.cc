#include "worker/release/day_data.h"

#include <algorithm>
#include <bit>
#include <filesystem>
#include <memory>
#include <system_error>
#include <utility>
#include <variant>

#include "common/base/random.h"
#include "common/base/status.h"
#include "common/features/label_value.h"
#include "common/features/moments.h"
#include "common/hash/hash128.h"
#include "common/model/unseen_values.h"
#include "common/text/feature_key.h"
#include "worker/data/files/block_prefetch.h"
#include "worker/data/phase_progress.h"
#include "worker/data/split/row_hashes.h"
#include "worker/data/split/test_matches.h"
#include "worker/job/job_columns.h"

namespace paramo {
namespace {

// Stored days depend on this and the next function.
uint64_t HashNumber(float number) {
  return Mix64(std::bit_cast<uint32_t>(number + 0.0F));  // -0 becomes 0
}

uint64_t HashLabel(absl::string_view text) {
  const LabelValue label = ParseLabel(text);
  if (const auto* word = std::get_if<std::string>(&label)) {
    return HashBytes64(word->data(), word->size());
  }
  return HashNumber(static_cast<float>(std::get<double>(label)));
}

// What the pieces of one day share. Borrows the format.
struct DayTotals {
  DayTotals(const ExampleFormat& day_format, const ColumnSets& earlier)
      : format(day_format),
        names(FieldNames(format)),
        described(std::min(names.size(), versions::kGateColumnsMax)),
        selections(1, std::vector<bool>(format.fields(), true)),
        filled(described),
        numbers(std::min(described, format.numeric.size())) {
    for (const std::string& name : names) {
      missing_keys.push_back(CategoryKey(ColumnKey(name), ""));
    }
    missing_keys.resize(format.fields());
    for (const std::set<std::string>& columns : earlier) {
      std::vector<bool> selected;
      selected.reserve(names.size());
      for (const std::string& name : names) {
        selected.push_back(columns.contains(name));
      }
      if (std::ranges::contains(selected, true) &&
          !std::ranges::contains(selections, selected)) {
        selections.push_back(std::move(selected));
      }
    }
    digests.resize(selections.size());
  }

  const ExampleFormat& format;
  const RowHasher hasher{format};
  const std::vector<std::string> names;
  const size_t described;                     // the first fields, for the gate
  std::vector<uint64_t> missing_keys;         // by field
  std::vector<std::vector<bool>> selections;  // of fields; the first has all

  uint64_t rows = 0;
  std::vector<uint64_t> digests;  // by selection
  std::vector<uint64_t> files;
  std::vector<uint64_t> filled;         // by field
  std::vector<BinnedMoments> numbers;   // by field
  RowIdentities* identities = nullptr;  // if set, gets all rows
  DistinctHashes sample;                // of those rows, with their labels
  PhaseProgress progress{"identifying the day"};
};

class DayPiece final : public ExamplePiece {
 public:
  explicit DayPiece(DayTotals& totals) : totals_(totals) {}

  void Clear() override {
    rows_ = file_ = 0;
    digests_.assign(totals_.selections.size(), 0);
    filled_.assign(totals_.described, 0);
    numbers_.clear();
    hashes_.clear();
  }

  void Add(const Example& example) override {
    ++rows_;
    const RowHash row = totals_.hasher.Hash(example);
    file_ += row.labelled;
    if (totals_.identities != nullptr) hashes_.push_back(row);
    const uint64_t id = example.id.empty() ? 0 : CategoryKey(0, example.id);
    const uint64_t rest = Mix64(Mix64(HashLabel(example.label) + id) +
                                HashNumber(example.weight));
    for (size_t s = 0; s < digests_.size(); ++s) {
      digests_[s] += Mix64(rest + HashFeatures(example, totals_.selections[s]));
    }
    Describe(example);
  }

  // Training enforces data.max_bad_rows.
  absl::Status Skip(const BadRow&, const Position&) override {
    return absl::OkStatus();
  }

  absl::Status Finish(double /*progress*/) override {
    totals_.rows += rows_;
    totals_.files.back() += file_;
    for (size_t s = 0; s < digests_.size(); ++s) {
      totals_.digests[s] += digests_[s];
    }
    for (size_t f = 0; f < filled_.size(); ++f) totals_.filled[f] += filled_[f];
    for (const auto& [field, value] : numbers_) {
      totals_.numbers[field].Add(value);
    }
    for (const RowHash& row : hashes_) {
      totals_.sample.Add(row.labelled);
      PARAMO_RETURN_IF_ERROR(totals_.identities->Append(row));
    }
    return totals_.progress.Advance(totals_.rows);
  }

 private:
  bool IsMissing(const Feature& feature) const {
    return feature.key == totals_.missing_keys[feature.field] &&
           totals_.format.csv();
  }

  // A column that a file lacks counts as little as one that is empty.
  uint64_t HashFeatures(const Example& example,
                        const std::vector<bool>& selected) const {
    uint64_t hash = 0;
    for (const Feature& feature : example.features) {
      if (!selected[feature.field] || IsMissing(feature)) continue;
      hash += Mix64(feature.key + HashNumber(feature.value));
    }
    return hash;
  }

  void Describe(const Example& example) {
    size_t next = 0;  // a list counts once
    for (const Feature& feature : example.features) {
      if (feature.field >= totals_.described) break;
      if (feature.field < next || feature.value == 0 || IsMissing(feature)) {
        continue;
      }
      next = feature.field + 1;
      ++filled_[feature.field];
      if (feature.field < totals_.numbers.size()) {
        numbers_.emplace_back(feature.field, feature.value);
      }
    }
  }

  DayTotals& totals_;
  uint64_t rows_ = 0;
  uint64_t file_ = 0;
  std::vector<uint64_t> digests_;
  std::vector<uint64_t> filled_;
  std::vector<std::pair<uint32_t, float>> numbers_;
  std::vector<RowHash> hashes_;
};

absl::Status CheckHasNoPipe(const std::vector<DataFile>& files) {
  for (const DataFile& file : files) {
    if (std::error_code ignored;
        file.bytes == 0 && file.s3 == nullptr &&
        !std::filesystem::is_regular_file(file.path, ignored)) {
      return absl::InvalidArgumentError(
          file.path + ": `release` cannot read a day from a pipe; give a file");
    }
  }
  return absl::OkStatus();
}

// The rules are fixed, so that no model's age changes a day's digest.
absl::Status PrepareToRead(const ColumnSets& earlier, JobFile& job) {
  PARAMO_ASSIGN_OR_RETURN(const auto files, FindDataFiles(job.data_file));
  PARAMO_RETURN_IF_ERROR(CheckHasNoPipe(files));
  PARAMO_RETURN_IF_ERROR(
      Annotate(CheckNoLakeTable(job.data_file), "data.file"));
  JobFile expanded = job;
  if (!ExpandColumnPatterns(expanded).ok()) {
    // The files may lack all columns of a pattern.
    std::set<std::string> known;
    for (const auto& columns : earlier) known.insert_range(columns);
    expanded = job;
    PARAMO_RETURN_IF_ERROR(
        ExpandColumnPatterns(expanded, {known.begin(), known.end()}));
  }
  job = std::move(expanded);
  ExampleFormat& format = job.example_format;
  format.reading_version = 3;
  format.split_id = format.id;
  format.group = "";
  return absl::OkStatus();
}

absl::Status ReadDayBlocks(const std::vector<DataBlock>& blocks,
                           const Threads& threads, DayTotals& totals) {
  const PieceSink sink = {[&] { return std::make_unique<DayPiece>(totals); },
                          threads};
  const BlockPrefetch prefetch(blocks);
  for (const DataBlock& block : blocks) {
    if (block.begin == 0) totals.files.push_back(0);
    PARAMO_RETURN_IF_ERROR(ReadBlock(block, totals.format, sink).status());
  }
  totals.progress.Finish();
  return absl::OkStatus();
}

versions::ColumnFigures FiguresOfField(const DayTotals& totals, size_t field) {
  const auto filled = static_cast<double>(totals.filled[field]);
  if (filled == 0) return {};
  const double share = filled / static_cast<double>(totals.rows);
  if (field >= totals.numbers.size()) return {.filled = share};
  const Moments usual = totals.numbers[field].ComputeWithoutOutliers().moments;
  return {share, usual.count, usual.mean, usual.deviation()};
}

// `job` is prepared. `identities` may be null.
absl::StatusOr<uint64_t> DigestFiles(const JobFile& job,
                                     const std::string& pattern,
                                     RowIdentities* identities) {
  PARAMO_ASSIGN_OR_RETURN(const auto files, FindDataFiles(pattern));
  PARAMO_RETURN_IF_ERROR(CheckHasNoPipe(files));
  const ExampleFormat& format = job.example_format;
  PARAMO_ASSIGN_OR_RETURN(const auto blocks,
                          ListTestBlocks(pattern, format, UINT64_MAX));
  DayTotals totals(format, {});
  totals.identities = identities;
  PARAMO_RETURN_IF_ERROR(ReadDayBlocks(blocks, job.threads, totals));
  return totals.digests.front();
}

absl::Status CompareWithReference(const JobFile& job, const DayTotals& day,
                                  DayData& data) {
  PARAMO_ASSIGN_OR_RETURN(
      data.reference_digest,
      DigestFiles(job, job.release.reference, day.identities));
  PARAMO_ASSIGN_OR_RETURN(data.reference,
                          CompareTestRows(*day.identities, day.rows, {}));
  data.sample = day.sample;
  return absl::OkStatus();
}

}  // namespace

absl::StatusOr<DayData> ReadDayData(JobFile job, const ColumnSets& earlier) {
  PARAMO_RETURN_IF_ERROR(PrepareToRead(earlier, job));
  const ExampleFormat& format = job.example_format;
  PARAMO_ASSIGN_OR_RETURN(const auto files,
                          FindTrainingFiles(job.data_file, job.test_file));
  PARAMO_ASSIGN_OR_RETURN(const auto blocks,
                          DivideIntoBlocks(files, format, UINT64_MAX));
  DayTotals totals(format, earlier);
  RowIdentities identities(job.cache_dir);
  if (!job.release.reference.empty()) totals.identities = &identities;
  PARAMO_RETURN_IF_ERROR(ReadDayBlocks(blocks, job.threads, totals));
  DayData data;
  data.digest = totals.digests.front();
  data.digests.insert_range(totals.digests);
  std::set<uint64_t> distinct(totals.files.begin(), totals.files.end());
  distinct.erase(0);  // a file without rows
  data.files.assign_range(distinct);
  for (size_t field = 0; field < totals.described; ++field) {
    data.columns[totals.names[field]] = FiguresOfField(totals, field);
  }
  if (totals.identities != nullptr) {
    PARAMO_RETURN_IF_ERROR(Annotate(CompareWithReference(job, totals, data),
                                    "release.gate.reference"));
  }
  return data;
}

absl::StatusOr<uint64_t> DigestTestData(JobFile job, const ColumnSets& earlier,
                                        const std::string& pattern) {
  if (pattern.empty()) return 0;
  PARAMO_RETURN_IF_ERROR(PrepareToRead(earlier, job));
  return DigestFiles(job, pattern, nullptr);
}

}  // namespace paramo
