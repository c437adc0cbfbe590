// The memory and CPUs that this process may use. In a container these are less
// than what the machine has.
#pragma once

#include <cstdint>
#include <limits>
#include <string>

#include "absl/functional/function_ref.h"

namespace paramo {

inline constexpr uint64_t kUnlimited = std::numeric_limits<uint64_t>::max();

// Returns the smallest of the RAM, the cgroup's memory limit and half of
// AddressSpaceLimit(), in bytes. The other half is for thread stacks and
// mappings that are reserved but not resident.
uint64_t AvailableMemory();

// Returns the RAM in bytes.
uint64_t MachineMemory();

// Returns the cgroup's memory limit in bytes, or kUnlimited.
uint64_t ContainerMemory();

// Returns the smaller of RLIMIT_AS and RLIMIT_DATA in bytes, or kUnlimited.
uint64_t AddressSpaceLimit();

// Returns the number of CPUs in the affinity mask, capped by the cgroup's CPU
// quota. At least 1.
int AvailableCpus();

struct CgroupLimits {
  uint64_t memory_bytes = kUnlimited;
  uint64_t cpus = kUnlimited;  // the quota, rounded up
};

// Returns the tightest limits of this process's cgroup (v1 or v2) and its
// ancestors. `read` returns the content of a file, or "" if there is none.
// Content that is not a positive number means no limit.
CgroupLimits ReadCgroupLimits(
    absl::FunctionRef<std::string(const std::string& path)> read);

}  // namespace paramo
