// What else a cluster holds for a model, and what the model shares.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "client/model/catalog.h"

namespace paramo::model {

struct Surroundings {
  std::vector<std::string> jobs;
  std::vector<std::string> helpers;           // tables
  std::map<std::string, std::string> shared;  // table -> another model
};

// Errors: those of Catalog::ReadAll
absl::StatusOr<Surroundings> Survey(const Catalog& catalog,
                                    const ModelInfo& model);

}  // namespace paramo::model
