// The one list of health checks, which `paramo doctor`, `paramo status` and the
// dashboard report. It covers every alert in alerts.yaml, with the same
// thresholds. An alert waits for its condition to last; a check does not.
#pragma once

#include <optional>
#include <span>
#include <string>
#include <vector>

#include "common/health/observation.h"

namespace paramo::health {

// A critical alert's condition is kBad, and that of a warning at least kCare.
enum class Verdict { kGood, kCare, kBad };

// "ok", "care" or "BAD".
const char* VerdictName(Verdict verdict);

struct Finding {
  std::string what;
  Verdict verdict;
  std::string found;
  std::string advice;  // empty when good
};

struct Check {
  const char* name;
  std::vector<std::string> alerts;
  // Leaves `what` empty. Returns nothing if there is nothing to examine, such
  // as certificates in a cluster without TLS.
  std::optional<Finding> (*run)(const Observation&);
};

std::vector<Check> AllChecks();

// Returns the findings of all checks, including the good ones.
std::vector<Finding> RunChecks(const Observation& observation);

// Returns the findings that are not good, the worst first.
std::vector<Finding> Problems(std::vector<Finding> findings);

Verdict WorstVerdict(std::span<const Finding> findings);

}  // namespace paramo::health
