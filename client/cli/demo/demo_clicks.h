// The synthetic data of `paramo demo ctr`.
#pragma once

#include <string>

#include "absl/status/status.h"

namespace paramo::cli {

// Writes the same 100,000 generated ad impressions on every call, as CSV with
// the columns clicked, position, user, ad, site and hour. Clicks depend on the
// pairing of user and ad, which a linear model cannot learn.
// Errors: those of the file system.
absl::Status WriteSyntheticClicks(const std::string& file);

}  // namespace paramo::cli
