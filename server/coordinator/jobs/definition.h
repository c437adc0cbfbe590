// The two parts of a job's definition.
#pragma once

#include <string_view>

namespace paramo {

// paramo-worker appends the fingerprint (worker/step/job_identity.h). Other
// clients and version 0.1.0 send none, which matches any data.
struct Definition {
  std::string_view text;
  std::string_view fingerprint;

  bool DiffersOnlyInData(const Definition& other) const {
    return text == other.text && !fingerprint.empty() &&
           !other.fingerprint.empty() && fingerprint != other.fingerprint;
  }
};

inline Definition SplitDefinition(std::string_view definition) {
  const auto text =
      definition.substr(0, definition.rfind("\n# data fingerprint "));
  return {text, definition.substr(text.size())};
}

}  // namespace paramo
