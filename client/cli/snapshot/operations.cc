#include "client/cli/snapshot/operations.h"

#include <cstdint>
#include <vector>

#include "absl/strings/ascii.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/cli/cluster_control.h"
#include "common/base/log.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::cli {
namespace {

std::string OperationId(const v1::Operation& operation) {
  return absl::StrCat(absl::Hex(operation.id(), absl::kZeroPad16));
}

std::string OperationKind(const v1::Operation& operation) {
  return absl::AsciiStrToLower(v1::Operation::Kind_Name(operation.kind()));
}

std::string OperationPhase(const v1::Operation& operation) {
  if (operation.is_cancelled()) return "cancelling";
  return absl::AsciiStrToLower(
      v1::SnapshotProgress::Phase_Name(operation.progress().phase()));
}

const char* OperationClient(const v1::Operation& operation) {
  if (operation.is_scheduled()) return "schedule";
  return operation.is_client_gone() ? "gone" : "waiting";
}

// For example "snapshot monday", or "the copy of model ads".
std::string NameOperation(const v1::Operation& operation) {
  const std::string name = Printable(operation.name());
  if (operation.kind() == v1::Operation::SNAPSHOT) return "snapshot " + name;
  return absl::StrCat("the ", OperationKind(operation), " of model ", name);
}

// A coordinator that lacks a method seems to be no coordinator at all.
int FailOperation(client::Control& control, const ClusterFlags& flags,
                  const absl::Status& status) {
  if (!absl::IsFailedPrecondition(status) ||
      control.ListOperations(flags.timeout).ok() ||
      !control.ListRecentJobs(0, flags.timeout).ok()) {
    return Fail(status);
  }
  return Fail(absl::FailedPreconditionError(
      "the coordinator is of an earlier release; upgrade it first"));
}

}  // namespace

Records OperationRecords(const v1::ListOperationsReply& list) {
  Records records({"operation", "kind", "name", "phase", "seconds", "rows_done",
                   "rows", "client", "holds_up_moves", "store", "waiting_for"});
  for (const v1::Operation& operation : list.operations()) {
    const v1::SnapshotProgress& progress = operation.progress();
    records.Add({OperationId(operation), OperationKind(operation),
                 operation.name(), OperationPhase(operation),
                 static_cast<int64_t>(operation.seconds()),
                 progress.rows_done(), progress.rows_total(),
                 OperationClient(operation), operation.holds_up_handovers(),
                 operation.url(), progress.waiting_for()});
  }
  return records;
}

std::string NameAwaitedOperations(const v1::ListOperationsReply& list) {
  std::vector<std::string> names;
  for (const v1::Operation& operation : list.operations()) {
    if (!operation.holds_up_handovers()) continue;
    names.push_back(absl::StrCat(NameOperation(operation),
                                 " (`paramo operation cancel ",
                                 OperationId(operation), "` ends it)"));
  }
  return absl::StrJoin(names, ", ");
}

int RunOperationList(const Args& args) {
  ClusterFlags flags;
  Config config("paramo operation list",
                "lists the running snapshots, publishes and copies of models");
  flags.AddTo(config);
  config.Example("paramo operation list --output json");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  const auto list = control.ListOperations(flags.timeout);
  if (!list.ok()) return FailOperation(control, flags, list.status());
  const Records records = OperationRecords(**list);
  if (flags.json() || !records.empty()) return ShowRecords(flags, records);
  Print("no operations\n");
  return kExitOk;
}

int RunOperationCancel(const Args& args) {
  ClusterFlags flags;
  std::string text;
  uint64_t id = 0;
  Config config("paramo operation cancel",
                "cancels a running snapshot, publish or copy of a model");
  config.Positional("operation", text, "its id in `paramo operation list`");
  config.Check([&]() -> absl::Status {
    if (absl::SimpleHexAtoi(text, &id)) return absl::OkStatus();
    return absl::InvalidArgumentError(
        "OPERATION must be an id from the first column of `paramo operation "
        "list`");
  });
  flags.AddTo(config);
  config.Example("paramo operation cancel 5f0c2a9e7d41b368");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  const auto cancelled = control.CancelOperation(id, flags.timeout);
  if (!cancelled.ok()) return FailOperation(control, flags, cancelled.status());
  const v1::Operation& operation = **cancelled;
  return ShowDone(
      flags,
      absl::StrCat("cancelled ", NameOperation(operation),
                   operation.is_scheduled()
                       ? "; its schedule tries again within a minute"
                       : ""),
      {{"operation", OperationId(operation)},
       {"kind", OperationKind(operation)},
       {"name", operation.name()}});
}

}  // namespace paramo::cli
