// Times copies, kernels and a product on GPU 0. Exits with 77 without a GPU.
#include <algorithm>
#include <array>
#include <chrono>
#include <cstdio>
#include <span>
#include <vector>

#include "absl/functional/function_ref.h"
#include "common/base/random.h"
#include "worker/model/device/key_index.h"

namespace paramo {
namespace {

// A click batch: 4,096 examples of 32 features, with embeddings of 16 floats.
constexpr size_t kExamples = 4096;
constexpr size_t kFields = 32;
constexpr size_t kDim = 16;
constexpr size_t kKeys = kExamples * kFields;
constexpr size_t kRows = kKeys / 4;
constexpr size_t kFloats = kKeys * kDim;

void Time(Device& device, const char* name, absl::FunctionRef<void()> work) {
  std::array<std::chrono::duration<double, std::micro>, 21> times;
  device.Finish();
  for (auto& time : times) {
    const auto start = std::chrono::steady_clock::now();
    work();
    device.Finish();
    time = std::chrono::steady_clock::now() - start;
  }
  if (!device.status().ok()) return;
  std::sort(times.begin(), times.end());
  std::printf("%-32s %9.1f us (median)\n", name, times[10].count());
}

absl::Status Run() {
  PARAMO_ASSIGN_OR_RETURN(const auto opened, OpenDevice(0));
  Device& device = *opened;
  BitGen random(1);
  // The first field is numeric, so every example has its key.
  std::vector<uint32_t> places(kKeys);
  for (size_t i = 0; i < kKeys; ++i) {
    places[i] = i % kFields == 0 ? 0 : random.Below(kRows);
  }
  std::vector<uint64_t> offsets(kExamples + 1);
  for (size_t e = 0; e <= kExamples; ++e) offsets[e] = e * kFields;
  std::vector<float> ones(kFloats, 1);
  Time(device, "upload and download 8 MiB", [&] {
    device.Reset();
    device.CopyToHost(device.Upload<float>(ones), std::span(ones));
  });
  Time(device, "upload and sort the keys", [&] {
    device.Reset();
    device.Launch(kKeys, kernel::SortPlaces{device.Upload<uint32_t>(places),
                                            device.Allocate<uint32_t>(kKeys),
                                            device.Allocate<uint32_t>(kKeys)});
  });

  KeyIndex index(device, places);
  const DeviceFloats in = device.Upload<float>(ones);
  const DeviceFloats out = device.Allocate(kFloats);
  const auto time = [&](const char* name, size_t items, const kernel::Any& k) {
    Time(device, name, [&] { device.Launch(items, k); });
  };
  time("gather", kFloats,
       kernel::Gather{kDim, device.Upload<uint32_t>(places), in, out, kDim});
  constexpr size_t kPooled = kExamples * kDim;
  time("pool", kPooled,
       kernel::Pool{{kDim, 1, device.Upload<uint64_t>(offsets), {}, in, in, in},
                    out,
                    out + kPooled,
                    out + 2 * kPooled});
  time("encode f16", kFloats,
       kernel::EncodeHalves{false, in, device.Allocate<uint16_t>(kFloats)});
  Time(device, "sum by key", [&] { index.SumByKey(in, kDim, out, kDim); });
  Time(device, "product 4096 x 512 x 256", [&] {
    device.Gemm(Transpose::kNo, Transpose::kNo, kExamples, 256, kFields * kDim,
                in, in, out);
  });
  return device.status();
}

}  // namespace
}  // namespace paramo

int main() {
  const absl::Status status = paramo::Run();
  if (status.ok()) return 0;
  std::puts(paramo::ToString(status).c_str());
  return absl::IsFailedPrecondition(status) ? 77 : 1;
}
