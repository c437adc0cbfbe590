#include "server/coordinator/snapshots/operations.h"

#include <algorithm>
#include <functional>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/placement/handover_turns.h"
#include "server/coordinator/snapshots/snapshot_driver.h"

namespace paramo {
namespace {

// Oldest first.
std::vector<v1::Operation> ListOperationsInScope(SnapshotDriver& driver,
                                                 const tls::Identity& caller) {
  v1::ListOperationsReply list = driver.ListOperations();
  std::vector<v1::Operation> visible;
  for (v1::Operation& operation : *list.mutable_operations()) {
    if (!operation.prefix().starts_with(caller.prefix)) continue;
    visible.push_back(std::move(operation));
  }
  std::ranges::sort(visible, std::greater(), &v1::Operation::seconds);
  return visible;
}

}  // namespace

void ListVisibleOperations(SnapshotDriver& driver, const tls::Identity& caller,
                           const HandoverTurns& turns,
                           v1::ListOperationsReply& reply) {
  for (v1::Operation& operation : ListOperationsInScope(driver, caller)) {
    operation.set_holds_up_handovers(turns.HoldsUpHandover(operation.id()));
    // Only admins may list the stores of schedules, too.
    if (caller.authenticated() && caller.role != tls::kAdmin) {
      operation.clear_url();
      operation.mutable_progress()->clear_error();
    }
    *reply.add_operations() = std::move(operation);
  }
}

absl::Status CancelVisibleOperation(SnapshotDriver& driver,
                                    const tls::Identity& caller, uint64_t id,
                                    v1::Operation& reply) {
  const std::vector<v1::Operation> list = ListOperationsInScope(driver, caller);
  const auto found = std::ranges::find(list, id, &v1::Operation::id);
  absl::Status status = absl::NotFoundError("");
  if (found != list.end()) {
    reply = *found;
    reply.set_is_cancelled(true);
    status = found->kind() == v1::Operation::COPY ? driver.copies().Cancel(id)
                                                  : driver.Cancel(id);
  }
  if (!absl::IsNotFound(status)) return status;
  return absl::NotFoundError(
      absl::StrCat("operation ", absl::Hex(id, absl::kZeroPad16),
                   " is not running; see `paramo operation list`"));
}

std::set<uint64_t> FindWaivedClaims(const v1::ListOperationsReply& list) {
  std::set<uint64_t> ids;
  for (const v1::Operation& operation : list.operations()) {
    if (operation.is_client_gone() || operation.is_cancelled() ||
        operation.progress().phase() == v1::SnapshotProgress::COMMITTING) {
      ids.insert(operation.id());
    }
  }
  return ids;
}

absl::Status CancelledByOperator() {
  return absl::CancelledError(
      "an operator has cancelled it with `paramo operation cancel`");
}

}  // namespace paramo
