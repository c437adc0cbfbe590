// What the training data held in each column. Scoring uses this to read a
// request as training read its files, and to notice numbers in another unit.
#pragma once

#include <cmath>
#include <cstddef>
#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "common/features/example.h"

namespace paramo {

// What Python's str() makes of the nulls of a DataFrame.
inline constexpr absl::string_view kNullWords[] = {"None", "nan", "<NA>",
                                                   "NaT"};

inline bool IsBracketed(absl::string_view cell) {
  return cell.size() >= 2 && cell.front() == '[' && cell.back() == ']';
}

struct ValueRange {
  double min = INFINITY;
  double max = -INFINITY;

  bool empty() const { return min > max; }
  bool Excludes(double x) const { return !empty() && (x < min || x > max); }
};

struct ColumnProfile {
  // The numbers are stored (docs/formats/model.md).
  enum Trait : uint32_t {
    kMissing = 1,        // a cell of categories was missing or empty
    kNullWord = 2,       // a category was one of kNullWords
    kBracketedText = 4,  // a multi-valued cell in brackets was read as text
    kList = 8,           // this and the next three are types of Parquet
    kDecimal = 16,
    kDuration = 32,
    kFloat32 = 64,
    kTime = 128,  // a numeric column has dates (time_columns.h)
  };

  float min = INFINITY;  // of the unscaled numbers; above `max` if none
  float max = -INFINITY;
  uint32_t traits = 0;

  bool has(Trait trait) const { return (traits & trait) != 0; }
  void Merge(const ColumnProfile& other);

  // The range, widened on each side by its width. A number outside the result
  // is far from the training data. Empty without numbers.
  ValueRange PlausibleRange() const;
};

using ColumnProfiles = std::map<uint64_t, ColumnProfile>;  // by ProfileKeys

// Returns the key of each field. All features of LIBSVM share the key 0.
std::vector<uint64_t> ProfileKeys(const ExampleFormat& format);

// Returns the profile of each field, which is empty if `profiles` lacks it.
std::vector<ColumnProfile> ProfilesByField(const ColumnProfiles& profiles,
                                           const ExampleFormat& format);

// The result does not depend on the order or the repetition of merges.
void MergeProfiles(const ColumnProfiles& part, ColumnProfiles& sum);

inline constexpr size_t kEncodedProfileBytes = 24;
std::string EncodeProfiles(const ColumnProfiles& profiles);

// Merges the output of EncodeProfiles, which may be padded with records of
// zeros, into `sum`. Errors: DATA_LOSS
absl::Status MergeEncodedProfiles(absl::string_view encoded,
                                  ColumnProfiles& sum);

// Warns of each column whose nulls a client cannot tell from a category.
void WarnOfNullWords(const ColumnProfiles& profiles,
                     const ExampleFormat& format);

// Observes the examples of one format. Threads: one.
class ColumnProfiler {
 public:
  explicit ColumnProfiler(const ExampleFormat& format);

  void Clear();
  // The features must be in the order of their fields.
  void Observe(const Example& example);
  void MergeInto(ColumnProfiles& sum) const;

 private:
  bool HasDate(const Example& example, size_t field) const;
  // `hash` is a category's key minus the key of its column.
  uint32_t TraitsOfCategory(uint64_t hash) const;

  const std::vector<uint64_t> keys_;
  const size_t numeric_fields_;
  const size_t single_fields_;
  const std::vector<DateOrder> date_orders_;  // by numeric field
  const bool reads_lists_;
  const uint64_t missing_hash_;
  uint64_t word_hashes_[std::size(kNullWords)] = {};
  std::vector<ColumnProfile> fields_;
};

}  // namespace paramo
