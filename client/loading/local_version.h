// Loads one version for paramo-worker --predict, as a serving process does.
// This header hides the server's types, some of which have the names of SDK
// types.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string>

#include "absl/status/statusor.h"
#include "common/scoring/published_model.h"

namespace paramo::serving {

struct LocalVersionOptions {
  std::string store;
  std::string model;
  std::string reference;  // a number, an alias or "latest"
  std::string data_dir;   // for the rows beyond half of the memory
  size_t threads = 1;
  // Called after each block, on any of the threads. An error ends the load.
  std::function<absl::Status()> proceed = absl::OkStatus;
};

struct LocalVersion {
  uint64_t number = 0;
  std::shared_ptr<const scoring::PublishedModel> model;  // shared with `rows`
  scoring::RowLookup rows;  // keeps the version loaded
};

// Errors: those of Registry and VersionLoader
absl::StatusOr<LocalVersion> LoadLocalVersion(
    const LocalVersionOptions& options);

}  // namespace paramo::serving
