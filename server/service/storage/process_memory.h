// The memory of this process, as the kernel counts it.
#pragma once

#include <cstdint>
#include <iosfwd>

namespace paramo {

// Returns the resident bytes, without mapped files that the kernel can reclaim
// at little cost. Returns 0 without /proc. Cost: reads one small file.
uint64_t MeasureProcessMemory();
// The same for the text of a /proc/PID/status. All mapped files count if it has
// only the total, as under gVisor.
uint64_t ReadProcessMemory(std::istream& status);

// Returns free memory of the heap and of row blocks to the kernel.
// Cost: delays allocations on other threads while it runs.
void ReleaseFreeMemory();

// The page cache that this process can expect for its row files: three quarters
// of what the machine and its cgroup have left.
uint64_t MeasureCacheRoom();

}  // namespace paramo
