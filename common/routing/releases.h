// What the servers of earlier releases lack, by the build name in the cluster
// state.
#pragma once

#include "absl/strings/string_view.h"

namespace paramo {

// Whether a server can neither take nor replicate a section of several tables.
inline bool LacksBundles(absl::string_view build) {
  return build == "paramo 0.1.0" || build == "paramo 0.2.0";
}

}  // namespace paramo
