// `paramo operation ...`: the running snapshots, publishes and copies.
#pragma once

#include <string>

#include "client/cli/commands.h"

namespace paramo::v1 {
class ListOperationsReply;
}  // namespace paramo::v1

namespace paramo::cli {

Records OperationRecords(const v1::ListOperationsReply& list);

// Names the operations that drains and moves wait for, with the command that
// cancels each. Empty if there is none.
std::string NameAwaitedOperations(const v1::ListOperationsReply& list);

int RunOperationList(const Args& args);
int RunOperationCancel(const Args& args);

}  // namespace paramo::cli
