// What else a cluster holds for a model, and what the model shares.
#pragma once

#include <string>
#include <vector>

#include "client/model/catalog.h"
#include "client/model/sharing.h"

namespace paramo::model {

struct Surroundings {
  std::vector<std::string> jobs;
  std::vector<std::string> helpers;  // tables
  TableUsers shared;                 // the tables of all other models
};

// Errors: those of Catalog::ReadAll
absl::StatusOr<Surroundings> Survey(const Catalog& catalog,
                                    const ModelInfo& model);

}  // namespace paramo::model
