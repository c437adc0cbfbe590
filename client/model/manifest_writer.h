// Writes the documents that client/model/manifest.h reads.
#pragma once

#include <map>
#include <string>

#include "client/model/manifest.h"

namespace paramo::model {

// Returns the record "manifest" of a model that paramo-worker trains. It
// ignores `text`, `part_of`, `released`, and each entry's `spec` and `unused`.
std::string FormatManifest(const Manifest& manifest);

enum class RunPhase { kUnfinished, kFinished };

// Returns the record "run". It omits an empty label, and metrics that are not
// finite.
std::string FormatRun(RunPhase phase, const std::string& label,
                      const std::map<std::string, double>& metrics = {});

}  // namespace paramo::model
