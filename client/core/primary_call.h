// Sends a request that is not on the data path, such as a page of a scan, to
// whichever server is a shard's primary.
#pragma once

#include <chrono>
#include <functional>
#include <string>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "absl/time/time.h"
#include "client/core/control/control.h"
#include "common/base/ids.h"
#include "paramo/status.h"
#include "paramo/table.h"

namespace paramo::client {

class Core;

struct PrimaryCall {
  ShardId shard = 0;
  const char* action = "";                // as in ErrorDetails
  std::chrono::milliseconds deadline{0};  // 0 = ConnectOptions::deadline
  std::function<bool()> cancelled = nullptr;
};

using AskServer = absl::FunctionRef<absl::Status(
    const std::string& address, absl::Duration timeout,
    const Control::KeepWaiting& keep_waiting)>;

// Repeats `ask` after transient errors. An attempt may take all the time that
// is left, and is abandoned when the shard gets another primary.
// Errors: DEADLINE_EXCEEDED  with the last other error, if there was one
//         NOT_FOUND          the table was dropped
//         and the final errors of `ask`
Status AskPrimary(Core& core, const Table& table, const PrimaryCall& call,
                  AskServer ask);

}  // namespace paramo::client
