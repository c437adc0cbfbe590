// How much of a disk a cache may take.
#pragma once

#include <cstdint>

namespace paramo {

// Whether a file of `bytes` may grow by `more`: the disk, which the store needs
// more, must be left with as much as the file takes then.
bool LeavesAsMuch(int fd, uint64_t bytes, uint64_t more);

}  // namespace paramo
