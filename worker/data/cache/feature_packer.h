// Packs the features of an example into about as many bytes as their text has,
// or fewer, and restores them exactly.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "absl/strings/string_view.h"
#include "common/features/example.h"
#include "worker/data/dataset.h"

namespace paramo {

// The bytes start with the number of features. What follows is
//
//   LIBSVM   for each feature: the distance to the last index, a form, a number
//   columns  four bits for each single-valued field, which give a number's form
//            or a category's length; these fields' values; the lists
//
// A category or a list is kept as text if the text is shorter than its keys.
// Threads: any.
class FeaturePacker {
 public:
  explicit FeaturePacker(const ExampleFormat& format);

  // Whether the fields ascend, and each categorical field has one feature. That
  // is true of what the readers return.
  bool CanPack(std::span<const Feature> features) const;

  // Requires CanPack. `cells` are as in Example. Returns a part of `buffer`.
  absl::string_view Pack(std::span<const Feature> features,
                         std::span<const absl::string_view> cells,
                         std::string& buffer) const;

  static size_t CountFeatures(const char* in);

  // Overwrites CountFeatures(in) features of `out`, from index `first` on.
  void Unpack(const char* in, size_t first, SparseFeatures& out) const;

 private:
  char* PackColumns(std::span<const Feature> features,
                    std::span<const absl::string_view> cells, char* out) const;
  std::vector<Feature> UnpackLists(const char* in, size_t items_max) const;

  const ExampleFormat format_;
  const uint32_t singles_;            // fields that have at most one value
  const std::vector<uint64_t> keys_;  // of each field's name
};

}  // namespace paramo
