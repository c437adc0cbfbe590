// The checks of gate.h. docs/internals/benchmarks.md#the-gate measures their
// limits.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "common/versions/version_list.h"

namespace paramo::versions {

// The alias's last versions, oldest first.
using EarlierVersions = std::vector<const Version*>;

// The reason to refuse a version, or "". Nothing if a figure is missing.
using Finding = std::optional<std::string>;

inline std::optional<double> MetricOf(const Version& version,
                                      const char* name) {
  const auto found = version.metrics.find(name);
  if (found == version.metrics.end()) return std::nullopt;
  return found->second;
}

// Of the data, in gate_data.cc.
Finding CompareLabels(const Version& version, const EarlierVersions& earlier);
Finding CompareColumns(const Version& version, const EarlierVersions& earlier);

// Of the model, in gate_model.cc.
Finding CheckBounds(const Version& version, const EarlierVersions& earlier);
Finding CompareWithStart(const Version& version,
                         const EarlierVersions& earlier);
Finding CompareOnReference(const Version& version,
                           const EarlierVersions& earlier);
Finding CompareAuc(const Version& version, const EarlierVersions& earlier);
Finding CompareRmse(const Version& version, const EarlierVersions& earlier);
Finding CompareTrainingLoss(const Version& version,
                            const EarlierVersions& earlier);

}  // namespace paramo::versions
