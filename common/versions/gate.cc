#include "common/versions/gate.h"

#include <algorithm>
#include <ranges>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/versions/gate_checks.h"

namespace paramo::versions {
namespace {

// Two weeks include each weekday twice. The recent list has that many versions.
constexpr size_t kEarlierVersionsMax = 14;

Finding CheckFinished(const Version& version, const EarlierVersions&) {
  if (!version.gate.is_unfinished) return std::nullopt;
  return "it was published before its run had finished. Finish the run, and "
         "publish again; for a run that never ends, publish with --continuous, "
         "or continuous=True in Python";
}

// The causes come before their effects.
constexpr Finding (*kGateChecks[])(const Version&, const EarlierVersions&) = {
    CheckFinished,    CompareLabels, CompareColumns,
    CompareWithStart, CheckBounds,   CompareOnReference,
    CompareAuc,       CompareRmse,   CompareTrainingLoss};

}  // namespace

GateVerdict JudgeVersion(const VersionList& list, const std::string& alias,
                         const Version& version) {
  EarlierVersions earlier;
  if (const auto found = list.aliases.find(alias);
      found != list.aliases.end()) {
    const std::vector<uint64_t>& stack = found->second;
    if (std::ranges::contains(stack, version.number)) return {};
    const size_t count = std::min(stack.size(), kEarlierVersionsMax);
    for (const uint64_t number :
         std::views::drop(stack, stack.size() - count)) {
      earlier.push_back(&list.versions.at(number));
    }
    // The alias's model was published again, as after an erasure.
    if (version.run_id != 0 && version.run_id == earlier.back()->run_id &&
        version.metrics == earlier.back()->metrics) {
      return {};
    }
  }
  bool has_checked = false;
  for (const auto check : kGateChecks) {
    const Finding finding = check(version, earlier);
    has_checked |= finding.has_value();
    if (finding.value_or("").empty()) continue;
    return {.refusal =
                absl::StrCat("version ", version.number, " is not promoted to ",
                             alias, ", because ", *finding)};
  }
  if (!earlier.empty() && version.metrics.contains(kTrainExamples) &&
      !CompareLabels(version, earlier)) {
    return {.notice = absl::StrCat(
                "the gate could not compare the data of version ",
                version.number, " with earlier days, because the versions of ",
                alias, " lack those figures")};
  }
  if (has_checked) return {};
  return {.notice = absl::StrCat("the gate could check nothing of version ",
                                 version.number,
                                 ", which has no figures to compare; see "
                                 "docs/serve/versions.md#the-gate")};
}

}  // namespace paramo::versions
