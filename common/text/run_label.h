// The label under which the history shows a run of paramo-worker.
#pragma once

#include <string>

#include "absl/strings/string_view.h"

namespace paramo {

// `paths` is data.file, with one path on each line. One path of up to 200 bytes
// is its own label. Any other label is at most that long too, and names the end
// of the last path, as in "clicks/07.csv and 6 more #1f0c93ab". The digits are
// a hash of `paths`.
std::string MakeRunLabel(absl::string_view paths);

}  // namespace paramo
