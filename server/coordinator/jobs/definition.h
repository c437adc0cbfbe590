// The two parts of a job's definition.
#pragma once

#include <string>
#include <string_view>

namespace paramo {

// paramo-worker appends the fingerprint (worker/step/job_identity.h). Other
// clients send none, and a stored job may lack it. That matches any data.
struct Definition {
  std::string_view text;
  std::string_view fingerprint;

  // Whether rank r holds the data of the data shards r, r + workers, ...
  bool InShares() const { return !files().empty(); }

  // Such as "3 files of 1234 bytes"; empty unless the data is in shares.
  std::string_view files() const {
    constexpr std::string_view kMark = " in shares: ";
    const size_t at = fingerprint.find(kMark);
    if (at == std::string_view::npos) return {};
    const std::string_view rest = fingerprint.substr(at + kMark.size());
    return rest.substr(0, rest.find('\n'));
  }

  // For the message that refuses a worker with the definition `other`.
  std::string DescribeFiles(const Definition& other) const {
    if (!InShares() || !other.InShares()) return "";
    return " (the job started with " + std::string(files()) +
           ", and the worker finds " + std::string(other.files()) + ")";
  }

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
