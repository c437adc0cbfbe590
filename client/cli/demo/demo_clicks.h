// The synthetic data of `paramo demo ctr`.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/status.h"

namespace paramo::cli {

struct ClickOptions {
  static constexpr uint64_t kExamplesDefault = 100'000;
  static constexpr uint64_t kIdColumns = 8;

  uint64_t examples = kExamplesDefault;
  // If not 0, every example has kIdColumns more columns, whose values are drawn
  // uniformly from this many ids in total. At least kIdColumns.
  uint64_t ids = 0;
};

// The names of the categorical columns: user, ad, site, hour, id0, id1, ...
std::vector<std::string> ClickCategories(const ClickOptions& options);

// Writes generated ad impressions as CSV with the columns clicked, position and
// ClickCategories. Equal options give equal files. Clicks depend on the pairing
// of user and ad, which a linear model cannot learn.
// Errors: those of the file system.
absl::Status WriteSyntheticClicks(const ClickOptions& options,
                                  const std::string& file);

}  // namespace paramo::cli
