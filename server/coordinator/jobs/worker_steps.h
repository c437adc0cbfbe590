// Counts a worker's steps from its progress.
#pragma once

#include <cstdint>

namespace paramo {
namespace v1 {
class WorkerProgress;
}

// Returns the worker's clock if the worker does not count its steps.
uint64_t CountSteps(const v1::WorkerProgress& progress);

}  // namespace paramo
