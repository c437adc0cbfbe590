// Writes the documents that client/model/manifest.h reads.
//
// Workers of release 0.8.0 search this text for strings such as `"origin": "x"`
// and replace a manifest whose bytes differ from their own. The order of the
// keys and the spaces are therefore part of the format.
#pragma once

#include <map>
#include <string>

#include "client/model/manifest.h"

namespace paramo::model {

// Returns the record "manifest" of a model that paramo-worker trains. It
// ignores `text`, `part_of`, and each entry's `spec` and `unused`.
std::string FormatManifest(const Manifest& manifest);

enum class RunPhase { kUnfinished, kFinished };

// Returns the record "run". It omits an empty label, and metrics that are not
// finite.
std::string FormatRun(RunPhase phase, const std::string& label,
                      const std::map<std::string, double>& metrics = {});

}  // namespace paramo::model
