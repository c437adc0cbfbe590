// The table that currently has a given name. A drop, a rename or a restore can
// replace it at any time.
#pragma once

#include <functional>
#include <optional>
#include <string>
#include <utility>

#include "absl/functional/function_ref.h"
#include "client/records/byte_rows.h"
#include "paramo/cluster.h"

namespace paramo::records {

// Threads: any.
class NamedTable {
 public:
  enum class Kind { kRecordStore, kMailbox };
  enum class IfMissing { kSkip, kCreate };

  NamedTable(Cluster& cluster, std::string name, Kind kind,
             sdk::Durability durability, std::function<bool()> cancelled);

  const std::string& name() const { return spec_.name; }

  // See metadata.h. Call it before the first Use.
  void MarkAsMetadata() { is_metadata_ = true; }

  // Runs `call` on the table, and again on its successor if `call` fails with
  // NOT_FOUND. Returns false if there is no table.
  // Errors: FAILED_PRECONDITION if the table is of another kind; those of
  //         `call` and of the cluster.
  Result<bool> Use(IfMissing if_missing,
                   absl::FunctionRef<Status(const ByteRows&)> call);

 private:
  bool Matches(const sdk::Table& table) const;
  std::optional<sdk::Table> FindKnown();
  Result<std::optional<sdk::Table>> AskCoordinator(IfMissing if_missing);

  Cluster& cluster_;
  const Kind kind_;
  const TableSpec spec_;
  const std::function<bool()> cancelled_;
  bool is_metadata_ = false;
};

}  // namespace paramo::records
