// Creates, opens and drops the staging tables of a restore, each in one
// request.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace v1 {
class LoadPlan;
class Manifest;
}  // namespace v1

namespace client {

using TablesById = std::map<uint32_t, v1::Table>;

// Returns all tables that the caller may see, as the coordinator has them.
absl::StatusOr<TablesById> FetchTablesById(Cluster& cluster);

// The tables whose names have one restore id. Index 0 is reserved for the
// records of a stage. Errors: those of the coordinator. Threads: one.
class StagingTables {
 public:
  // `prefix` begins with that of the client's certificate.
  StagingTables(Cluster& cluster, std::string prefix, uint64_t restore_id);

  std::string NameAt(int index) const;
  bool Owns(const std::string& table) const;

  // Creates the plan's tables that have no staging id, and sets their ids.
  absl::Status Create(const v1::Manifest& manifest, v1::LoadPlan& plan);
  // Gives the plan's tables the settings that they have in `manifest`.
  absl::Status UpdateSettings(const v1::Manifest& manifest,
                              const v1::LoadPlan& plan);
  // Errors: NOT_FOUND if one was dropped.
  absl::StatusOr<std::vector<Table>> Open(const v1::LoadPlan& plan);
  // Drops all tables but those of `plan` and the one with index 0.
  absl::Status DropOthers(const v1::LoadPlan& plan);

 private:
  // Returns them in the plan's order. Errors: NOT_FOUND.
  absl::StatusOr<std::vector<v1::Table>> Fetch(const v1::LoadPlan& plan);

  Cluster& cluster_;
  const std::string prefix_;
  const uint64_t restore_id_;
};

}  // namespace client
}  // namespace paramo
