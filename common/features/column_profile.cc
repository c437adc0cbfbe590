#include "common/features/column_profile.h"

#include <algorithm>
#include <cstring>

#include "absl/strings/match.h"
#include "common/base/log.h"
#include "common/features/cell_values.h"
#include "common/features/date_cells.h"
#include "common/text/unicode.h"

namespace paramo {
namespace {

struct EncodedProfile {
  uint64_t key;
  float min, max;
  uint32_t traits;
  uint32_t is_set;  // 0 in padding
};
static_assert(sizeof(EncodedProfile) == kEncodedProfileBytes);

uint64_t HashOfText(absl::string_view text, const ExampleFormat& format) {
  return CellKey(/*column_key=*/0, text, format.key_version, /*literal=*/true);
}

// Matches ('a', 'b') and (1, 2), but not text such as (none) or (new, used).
bool IsPrintedTuple(absl::string_view cell) {
  return cell.size() >= 4 && cell.front() == '(' && cell.back() == ')' &&
         absl::StrContains("'\"-0123456789", cell[1]) &&
         absl::StrContains(cell, ',');
}

bool HasValidRange(const EncodedProfile& record) {
  if (record.min == INFINITY && record.max == -INFINITY) return true;
  return std::isfinite(record.min) && std::isfinite(record.max) &&
         record.min <= record.max;
}

}  // namespace

void ColumnProfile::Merge(const ColumnProfile& other) {
  // Adding zero turns -0 into 0, which would otherwise depend on the order.
  min = std::min(min, other.min) + 0.0F;
  max = std::max(max, other.max) + 0.0F;
  traits |= other.traits;
}

ValueRange ColumnProfile::PlausibleRange() const {
  if (min > max) return {};
  const ValueRange range = {min, max};
  // A constant column has only its value as a scale.
  const double margin =
      min < max ? range.max - range.min : std::max(std::abs(range.max), 1.0);
  return {range.min - margin, range.max + margin};
}

std::vector<uint64_t> ProfileKeys(const ExampleFormat& format) {
  if (format.csv()) return ComputeColumnKeys(format);
  return {0};
}

std::vector<ColumnProfile> ProfilesByField(const ColumnProfiles& profiles,
                                           const ExampleFormat& format) {
  std::vector<ColumnProfile> fields;
  for (const uint64_t key : ProfileKeys(format)) {
    const auto found = profiles.find(key);
    fields.push_back(found == profiles.end() ? ColumnProfile() : found->second);
  }
  return fields;
}

void MergeProfiles(const ColumnProfiles& part, ColumnProfiles& sum) {
  for (const auto& [key, profile] : part) sum[key].Merge(profile);
}

std::string EncodeProfiles(const ColumnProfiles& profiles) {
  std::string encoded;
  for (const auto& [key, profile] : profiles) {
    const EncodedProfile record = {key, profile.min, profile.max,
                                   profile.traits, /*is_set=*/1};
    encoded.append(reinterpret_cast<const char*>(&record), sizeof(record));
  }
  return encoded;
}

absl::Status MergeEncodedProfiles(absl::string_view encoded,
                                  ColumnProfiles& sum) {
  EncodedProfile record = {};
  while (encoded.size() >= sizeof(record)) {
    std::memcpy(&record, encoded.data(), sizeof(record));
    if (!HasValidRange(record)) break;
    if (record.is_set != 0) {
      sum[record.key].Merge({record.min, record.max, record.traits});
    }
    encoded.remove_prefix(sizeof(record));
  }
  if (encoded.empty()) return absl::OkStatus();
  return absl::DataLossError("the profiles of the columns are damaged");
}

void WarnOfNullWords(const ColumnProfiles& profiles,
                     const ExampleFormat& format) {
  const std::vector<ColumnProfile> fields = ProfilesByField(profiles, format);
  size_t field = format.numeric.size();
  for (const auto* names : {&format.categorical, &format.multi_valued}) {
    for (const std::string& name : *names) {
      const ColumnProfile& profile = fields[field++];
      if (!profile.has(ColumnProfile::kMissing) ||
          !profile.has(ColumnProfile::kNullWord)) {
        continue;
      }
      LogWarning(
          "column %s has both missing values and a category that is spelled "
          "None, nan, <NA> or NaT. Python clients send a null as such a word, "
          "which would be scored as that category, so clients must send the "
          "nulls of this column as empty strings",
          Quoted(name));
    }
  }
}

ColumnProfiler::ColumnProfiler(const ExampleFormat& format)
    : keys_(ProfileKeys(format)),
      numeric_fields_(format.numeric_fields()),
      single_fields_(numeric_fields_ + format.categorical.size()),
      date_orders_(ListDateOrders(format)),
      reads_lists_(format.reads_lists()),
      missing_hash_(HashOfText("", format)),
      fields_(keys_.size()) {
  std::ranges::transform(kNullWords, word_hashes_, [&](absl::string_view word) {
    return HashOfText(word, format);
  });
}

void ColumnProfiler::Clear() { std::ranges::fill(fields_, ColumnProfile()); }

void ColumnProfiler::Observe(const Example& example) {
  auto next = example.features.begin();
  const auto end = example.features.end();
  for (; next != end && next->field < numeric_fields_; ++next) {
    ColumnProfile& profile = fields_[next->field];
    profile.min = std::min(profile.min, next->value);
    if (next->value <= profile.max) continue;
    profile.max = next->value;
    // Parsing every cell a second time would be slow.
    if (HasDate(example, next->field)) profile.traits |= ColumnProfile::kTime;
  }
  for (size_t field = numeric_fields_; field < fields_.size(); ++field) {
    uint32_t& traits = fields_[field].traits;
    const auto first = next;
    for (; next != end && next->field == field; ++next) {
      traits |= TraitsOfCategory(next->key - keys_[field]);
    }
    if (next == first) traits |= ColumnProfile::kMissing;
  }
  if (reads_lists_) return;
  for (size_t field = single_fields_; field < example.cells.size(); ++field) {
    const absl::string_view cell = example.cells[field];
    if (!IsBracketed(cell) && !IsPrintedTuple(cell)) continue;
    fields_[field].traits |= ColumnProfile::kBracketedText;
  }
}

void ColumnProfiler::MergeInto(ColumnProfiles& sum) const {
  for (size_t field = 0; field < fields_.size(); ++field) {
    sum[keys_[field]].Merge(fields_[field]);
  }
}

bool ColumnProfiler::HasDate(const Example& example, size_t field) const {
  if (field >= date_orders_.size()) return false;  // LIBSVM
  return date_orders_[field] != DateOrder::kUnknown ||
         (field < example.cells.size() &&
          ParseDateCell(example.cells[field], DateOrder::kUnknown).has_value());
}

uint32_t ColumnProfiler::TraitsOfCategory(uint64_t hash) const {
  for (const uint64_t word : word_hashes_) {
    if (hash == word) [[unlikely]] {
      return ColumnProfile::kNullWord;
    }
  }
  // Without a branch, because missing values are unpredictable.
  return (hash == missing_hash_) * ColumnProfile::kMissing;
}

}  // namespace paramo
