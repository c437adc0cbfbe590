#include "server/table/memory/zeroed_array.h"

#include <sys/mman.h>

#include <cstdlib>
#include <cstring>
#include <utility>

#include "common/base/check.h"

namespace paramo {
namespace {

bool HasOwnMapping(size_t bytes) { return bytes >= size_t{1} << 20; }

}  // namespace

ZeroedBytes::~ZeroedBytes() {
  if (HasOwnMapping(size_)) {
    munmap(data_, size_);
  } else {
    std::free(data_);
  }
}

// The sanitizers do not intercept mremap, so mmap chooses the new address.
void ZeroedBytes::GrowTo(size_t bytes) {
  void* grown = HasOwnMapping(bytes)
                    ? mmap(nullptr, bytes, PROT_READ | PROT_WRITE,
                           MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)
                    : std::calloc(bytes, 1);
  PARAMO_CHECK(grown != nullptr && grown != MAP_FAILED);
  if (HasOwnMapping(size_)) {
    grown = mremap(data_, size_, bytes, MREMAP_MAYMOVE | MREMAP_FIXED, grown);
    PARAMO_CHECK(grown != MAP_FAILED);
  } else if (data_ != nullptr) {
    std::memcpy(grown, data_, size_);
    std::free(data_);
  }
  data_ = grown;
  size_ = bytes;
}

void ZeroedBytes::ShrinkTo(size_t bytes) {
  ZeroedBytes smaller;
  smaller.GrowTo(bytes);
  std::memcpy(smaller.data_, data_, bytes);
  std::swap(data_, smaller.data_);
  std::swap(size_, smaller.size_);
}

}  // namespace paramo
