// Writes the documents that client/model/manifest.h reads.
#pragma once

#include <cstdint>
#include <map>
#include <string>

#include "client/model/manifest.h"

namespace paramo::model {

// Returns the record "manifest" of a model that paramo-worker trains. It
// ignores `text`, `part_of`, `released`, and each entry's `spec` and `unused`.
std::string FormatManifest(const Manifest& manifest);

enum class RunPhase { kUnfinished, kFinished };

// As in RunRecord.
struct RunIds {
  uint64_t id = 0;
  uint64_t day = 0;
};

// Returns the record "run". It omits an empty label, ids that are 0, and
// metrics that are not finite.
std::string FormatRun(RunPhase phase, const std::string& label,
                      const std::map<std::string, double>& metrics = {},
                      RunIds ids = {});

}  // namespace paramo::model
