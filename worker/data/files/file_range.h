// A part of a file.
#pragma once

#include <cstdint>

namespace paramo {

struct FileRange {
  uint64_t begin = 0;
  uint64_t end = 0;  // exclusive
};

}  // namespace paramo
