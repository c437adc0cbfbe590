// Compares the parameters and buffers of two versions by name and shape.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "common/versions/registry.h"
#include "paramo/model.h"

namespace paramo::model {

// Returns the value for versions::Version::shapes_hash.
uint64_t HashShapes(const ModelInfo& model);

// Returns a sentence for each of the first differences, or one that says why
// the versions could not be compared.
// Cost: none if their hashes are equal; otherwise ReadSavedModel of both.
std::vector<std::string> CompareShapes(const versions::Registry& registry,
                                       const std::string& model,
                                       const versions::Version& before,
                                       const versions::Version& after);

}  // namespace paramo::model
