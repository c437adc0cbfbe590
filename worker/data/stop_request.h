// What SIGINT and SIGTERM do to a worker.
//
// At first a worker has changed nothing outside its process, so a signal ends
// the process at once, whatever it is waiting for. After DeferStops, a signal
// only sets a flag, and the worker returns through its callers to leave its
// job.
//
// This state is global because signals are. Threads: any.
#pragma once

#include <atomic>
#include <string>

#include "absl/status/status.h"

namespace paramo {

// How a signal ends the process before DeferStops.
enum class StopExit { kWithStatus1, kBySignal };

// Installs the handlers. A signal that is sent twice kills the process.
void CatchStopSignals(StopExit exit);

// Names a temporary file that a signal deletes before DeferStops. A process may
// name up to four.
void RemoveOnStop(const std::string& path);

// Call it before the first change that needs an orderly end.
void DeferStops();

// The flag that signals set. Nothing clears it.
std::atomic<bool>& StopFlag();

// Errors: CANCELLED if the flag is set.
absl::Status CheckStopRequest();

}  // namespace paramo
