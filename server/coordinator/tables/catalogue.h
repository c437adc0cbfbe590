// The tables of the cluster. A pure state machine: requests in, tables and
// changes out; no threads, clock or disk.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <string>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/base/ids.h"
#include "server/coordinator/changes.h"
#include "server/coordinator/tables/table_spec.h"

namespace paramo {
namespace v1 {
class AlterTableRequest;
class ClusterState;
class CreateTableRequest;
class IdRanges;
class ListTablesReply;
class Table;
class TableSpec;
}  // namespace v1

// Invariants: (1) a table id is given once, also after a drop; (2) a table's
// version grows by one with every alter that changes something; (3) specs are
// normalised (table_spec.h).
class Catalogue {
 public:
  static constexpr const char* kDroppedKey = "dropped";

  // `seed_base` makes the seeds of tables that ask for none differ between
  // clusters.
  Catalogue(uint64_t seed_base, RuleCheck check, Changes& changes);
  ~Catalogue();

  // The drop records are loaded first, or inferred last if the store has none.
  absl::Status LoadDropped(absl::string_view value);
  absl::Status LoadTable(absl::string_view value);
  void InferDropped();
  IdCounter& ids() { return ids_; }

  // Fills `table` and returns whether it was made just now.
  // Errors: INVALID_ARGUMENT    the field and its range
  //         ALREADY_EXISTS      same name, other spec, with the difference
  //         RESOURCE_EXHAUSTED  kTablesMax
  absl::StatusOr<bool> Create(const v1::TableSpec& spec, v1::Table* table);

  // Whether Create would succeed for all specs of `request`. The error names
  // the first table for which it would not.
  // Errors: those of Create; INVALID_ARGUMENT  a name occurs twice
  absl::Status CheckBatch(const v1::CreateTableRequest& request) const;

  // Errors: NOT_FOUND
  absl::Status Describe(absl::string_view name, v1::Table* table) const;
  bool Contains(const std::string& name) const {
    return tables_.contains(name);
  }

  // Errors: NOT_FOUND; INVALID_ARGUMENT  nothing to change, or a bad value
  //         FAILED_PRECONDITION  the rule keeps other slots in a row
  absl::Status Alter(const v1::AlterTableRequest& request, v1::Table* table);

  // `id`: of the table that is meant, 0 = whichever has the name. One that was
  // there and is no more is dropped: this may be said again.
  // Errors: NOT_FOUND  nor was there one
  absl::Status Drop(absl::string_view name, TableId id = 0);

  // Gives the existing table `from` another valid name, and drops any table
  // that has that name.
  void Rename(const std::string& from, const std::string& to);

  void FillState(v1::ClusterState* state) const;
  void FillList(v1::ListTablesReply* reply) const;  // in order of name

 private:
  absl::StatusOr<v1::Table*> Find(absl::string_view name) const;
  // Normalises `wanted`, and returns the table that it opens, or null. `added`
  // tables are created before it. Errors: those of Create
  absl::StatusOr<const v1::Table*> Resolve(v1::TableSpec& wanted,
                                           size_t added) const;
  void Store(const v1::Table& table);

  const uint64_t seed_base_;
  const RuleCheck check_;
  Changes& changes_;
  IdCounter ids_;
  std::unique_ptr<v1::IdRanges> dropped_;
  std::map<std::string, std::unique_ptr<v1::Table>, std::less<>> tables_;
};

}  // namespace paramo
