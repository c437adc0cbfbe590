#include "common/ranking/queries.h"

#include <algorithm>
#include <cmath>
#include <span>

#include "absl/strings/str_cat.h"

namespace paramo {

absl::Status CheckQueries(std::span<const float> queries, uint32_t dim,
                          size_t k) {
  if (k < 1 || k > kTopKMax) {
    return absl::InvalidArgumentError(
        absl::StrCat("k is ", k, "; it must be 1 to ", kTopKMax));
  }
  if (queries.size() % dim != 0) {
    return absl::InvalidArgumentError(absl::StrCat(
        "the queries have ", queries.size(),
        " floats, which is not a multiple of the table's dim, ", dim));
  }
  const size_t count = queries.size() / dim;
  const size_t count_max =
      std::min(kTopKQueriesMax, kTopKElementsMax / std::max<size_t>(k, dim));
  if (count > count_max) {
    return absl::InvalidArgumentError(absl::StrCat(
        "there are ", count, " queries; with k ", k, " and dim ", dim,
        " a call takes at most ", count_max, ", so split them"));
  }
  for (size_t i = 0; i < queries.size(); ++i) {
    if (std::isfinite(queries[i])) continue;
    return absl::InvalidArgumentError(
        absl::StrCat("query ", i / dim, " holds a NaN or an infinity"));
  }
  return absl::OkStatus();
}

}  // namespace paramo
