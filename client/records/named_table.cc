#include "client/records/named_table.h"

#include "absl/strings/str_cat.h"
#include "client/core/calls/errors.h"
#include "client/core/control/convert.h"
#include "client/core/core.h"
#include "client/records/metadata.h"
#include "common/base/status.h"
#include "common/routing/record_table.h"
#include "paramo/v1/control.pb.h"

namespace paramo::records {
namespace {

// Each further attempt needs another drop or restore during the call.
constexpr int kOpenAttemptsMax = 8;

TableSpec SpecFor(std::string name, NamedTable::Kind kind,
                  sdk::Durability durability) {
  const bool store = kind == NamedTable::Kind::kRecordStore;
  TableSpec spec;
  spec.name = std::move(name);
  spec.dim = kRecordTableDim;
  spec.seed = store ? kRecordStoreSeed : kMailboxSeed;
  spec.durability = durability;
  return spec;
}

// Unlike Cluster::OpenTable, never answers from the client's view, which may
// still have a dropped table.
Result<sdk::Table> Describe(client::Core& core, const std::string& name) {
  auto table = core.control().DescribeTable(name, core.Deadline({}));
  if (!table.ok()) return client::FromAbsl(table.status(), "open table", name);
  auto info = client::FromProto(**table);
  if (!info.ok()) return client::FromAbsl(info.status(), "open table", name);
  return client::Core::MakeTable(core.view().AddTable(*std::move(info)));
}

}  // namespace

NamedTable::NamedTable(Cluster& cluster, std::string name, Kind kind,
                       sdk::Durability durability,
                       std::function<bool()> cancelled)
    : cluster_(cluster),
      kind_(kind),
      spec_(SpecFor(std::move(name), kind, durability)),
      cancelled_(std::move(cancelled)) {}

Result<bool> NamedTable::Use(IfMissing if_missing,
                             absl::FunctionRef<Status(const ByteRows&)> call) {
  std::optional<sdk::Table> table = FindKnown();
  for (int attempt = 1;; ++attempt) {
    if (!table.has_value()) {
      PARAMO_ASSIGN_OR_RETURN(table, AskCoordinator(if_missing));
    }
    if (!table.has_value()) return false;
    if (is_metadata_) table = Metadata::Of(*table);
    const Status status = call(ByteRows(cluster_, *table, cancelled_));
    if (status.ok()) return true;
    if (status.code() != Code::kNotFound || attempt == kOpenAttemptsMax) {
      return status;
    }
    table.reset();
  }
}

bool NamedTable::Matches(const sdk::Table& table) const {
  return table.dim() == spec_.dim && table.info().spec.seed == spec_.seed;
}

// Works while no coordinator is running. A kept handle would follow a table
// that is renamed.
std::optional<sdk::Table> NamedTable::FindKnown() {
  auto handle = cluster_.core().view().FindTable(name());
  if (!handle.ok()) return std::nullopt;
  sdk::Table table = client::Core::MakeTable(*std::move(handle));
  if (!Matches(table)) return std::nullopt;
  return table;
}

Result<std::optional<sdk::Table>> NamedTable::AskCoordinator(
    IfMissing if_missing) {
  Result<sdk::Table> table = Describe(cluster_.core(), name());
  if (table.status().code() == Code::kNotFound) {
    if (if_missing == IfMissing::kSkip) return std::optional<sdk::Table>();
    table = cluster_.CreateTable(spec_);
  }
  if (!table.ok()) return table.status();
  if (Matches(*table)) return std::optional(*std::move(table));
  ErrorDetails details;
  details.table = name();
  details.message =
      absl::StrCat("table ", name(), " exists and is not a ",
                   kind_ == Kind::kRecordStore ? "record store" : "mailbox");
  details.hint = "use another name, or drop that table";
  return Status(Code::kFailedPrecondition, std::move(details));
}

}  // namespace paramo::records
