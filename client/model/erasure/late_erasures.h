// Applies the erasures that happen while a copy, a branch or a resume fills its
// staging tables. See docs/internals/erasure.md.
#pragma once

#include <string>
#include <vector>

#include "client/model/publication.h"
#include "client/snapshot/erased_rows.h"

namespace paramo::model {

// Errors: those of ErasedRows. Threads: one.
class LateErasures {
 public:
  explicit LateErasures(Cluster& cluster)
      : cluster_(cluster), erased_(cluster) {}

  struct StagedTable {
    std::string source;
    std::string staging;
    std::string target;
  };
  void Add(const StagedTable& table);

  // Call it once, after Add and before any row is read.
  absl::Status Begin() { return erased_.Fetch(names_).status(); }

  // As model::Publish, after deleting the rows that were erased since Begin.
  absl::Status Publish(Publication publication);

 private:
  Cluster& cluster_;
  client::ErasedRows erased_;
  std::vector<client::TableAliases> names_;
  std::vector<std::string> staging_;  // as names_
};

}  // namespace paramo::model
