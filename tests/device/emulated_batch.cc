// Runs the kernels of a table batch on the CPU, in place of batch_module.cu.
// The PyTorch tests load this module for their test device, whose memory is the
// host's and whose kernels run at once.
#include <algorithm>
#include <atomic>
#include <cstdint>
#include <cstring>
#include <ctime>
#include <numeric>

#include "common/cuda/batch_module.h"

namespace paramo::kernel {
namespace {

std::atomic<int64_t> kernel_nanoseconds;

int64_t ThreadNanoseconds() {
  timespec now{};
  clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
  return now.tv_sec * 1'000'000'000 + now.tv_nsec;
}

// The last item runs first, which exposes a kernel that relies on the order of
// a plain loop.
template <typename Kernel>
void RunItems(const Kernel& kernel, size_t items) {
  for (size_t i = items; i-- > 0;) Run(kernel, i);
}

void RunItems(const SortIds& k, size_t items) {
  std::memset(k.scratch, 0xff, SortScratchBytes(items));
  std::sort(k.entries, k.entries + items, IsSentBefore{});
  RunItems(MarkKeys{k.entries, k.rows}, items);
  std::partial_sum(k.rows, k.rows + items, k.rows);
}

constexpr BatchModule kModule = {
    .probe = [](int) -> const char* { return nullptr; },
    .launch = [](Stream, size_t items, const BatchKernel& any) -> const char* {
      const int64_t start = ThreadNanoseconds();
      std::visit([&](const auto& kernel) { RunItems(kernel, items); }, any);
      kernel_nanoseconds += ThreadNanoseconds() - start;
      return nullptr;
    },
    .upload = [](Stream, void* to, const void* from,
                 size_t bytes) -> const char* {
      std::memcpy(to, from, bytes);
      return nullptr;
    },
    .record = [](Stream, bool, void**) -> const char* { return nullptr; },
    .wait = [](int, void*) -> const char* { return nullptr; }};

}  // namespace

const BatchModule* ParamoBatchModuleV1() { return &kModule; }

// Returns the processor time of all kernels, which a benchmark subtracts.
extern "C" __attribute__((visibility("default"))) int64_t
ParamoKernelNanoseconds() {
  return kernel_nanoseconds;
}

}  // namespace paramo::kernel
