#include <algorithm>
#include <bit>
#include <cmath>
#include <numeric>
#include <span>
#include <vector>

#include "common/base/random.h"
#include "common/codec/codec.h"
#include "tests/device/device_fixture.h"
#include "tests/unit/worker/compute/compute_conformance.h"
#include "worker/model/device/key_index.h"

namespace paramo {
namespace {

template <typename Pointer>
constexpr bool kReadable = requires(Pointer p) { *p; } || requires(Pointer p) {
  p[0];
} || std::is_convertible_v<Pointer, const void*>;
static_assert(kReadable<float*> && !kReadable<DeviceFloats>);

// Runs each method of Compute as upload, kernel and download.
class DeviceCompute final : public Compute {
 public:
  explicit DeviceCompute(std::unique_ptr<Device> device)
      : device_(std::move(device)) {}
  ~DeviceCompute() override { EXPECT_EQ(device_->status(), absl::OkStatus()); }

  void Gemm(Transpose ta, Transpose tb, size_t m, size_t n, size_t k,
            const float* a, const float* b, float* c) override {
    const auto out = Up(c, m * n);
    device_->Gemm(ta, tb, m, n, k, Up(a, m * k), Up(b, k * n), out);
    device_->CopyToHost(out, {c, m * n});
  }
  void AddOuterProducts(size_t m, size_t n, size_t k, const float* a,
                        const float* b, float* c) override {
    std::vector<float> product(m * n);
    Gemm(Transpose::kYes, Transpose::kNo, m, n, k, a, b, product.data());
    AddBias(1, m * n, product.data(), c);
  }
  void AddBias(size_t m, size_t n, const float* bias, float* x) override {
    const kernel::AddBias k{n, Up(bias, n), Up(x, m * n)};
    Run(m * n, k, k.x, x);
  }
  void SumRows(size_t m, size_t n, const float* x, float* out) override {
    const auto sums = Up(out, n);
    device_->SumRows(m, n, Up(x, m * n), sums);
    device_->CopyToHost(sums, {out, n});
  }
  void Relu(size_t count, float* x) override {
    const kernel::Relu k{Up(x, count)};
    Run(count, k, k.x, x);
  }
  void ReluGradient(size_t count, const float* y, float* gradient) override {
    const kernel::ReluGradient k{Up(y, count), Up(gradient, count)};
    Run(count, k, k.gradient, gradient);
  }
  double SoftmaxCrossEntropy(size_t m, size_t n, const float* logits,
                             const int32_t* labels, float* gradient) override {
    const kernel::SoftmaxLoss k{n, 1.0f / m, Up(labels, m), Up(logits, m * n),
                                device_->Allocate(m)};
    std::vector<float> losses(m);
    Run(m, k, k.losses, losses.data());
    device_->CopyToHost(k.logits, {gradient, m * n});
    return std::accumulate(losses.begin(), losses.end(), 0.0) / m;
  }
  void ArgMax(size_t m, size_t n, const float* x, int32_t* out) override {
    const kernel::ArgMax k{n, Up(x, m * n), Up(out, m)};
    Run(m, k, k.out, out);
  }

 private:
  template <typename T>
  DevicePtr<T> Up(const T* values, size_t count) {
    return device_->Upload<T>({values, count});
  }
  template <typename T>
  void Run(size_t items, const kernel::Any& k, DevicePtr<T> result, T* out) {
    device_->Launch(items, k);
    device_->CopyToHost(result, {out, items});
  }

  std::unique_ptr<Device> device_;
};

absl::StatusOr<std::unique_ptr<Compute>> MakeDeviceCompute() {
  PARAMO_ASSIGN_OR_RETURN(auto device, OpenDevice(0));
  return std::make_unique<DeviceCompute>(std::move(device));
}

INSTANTIATE_TEST_SUITE_P(One, ComputeTest,
                         ::testing::Values(Backend{"cuda", MakeDeviceCompute}));

class KernelTest : public DeviceFixture {};
INSTANTIATE_TEST_SUITE_P(One, KernelTest, ::testing::Values("cuda"));

// These counts lie around the sizes at which a sum gets another level.
constexpr size_t kTermCounts[] = {0, 1, 2, 31, 32, 33, 1023, 1024, 1025, 32769};
constexpr size_t kColumns = 3;

// Sums of these terms are exact in any order.
std::vector<float> SmallIntegers(size_t count) {
  BitGen random(count);
  std::vector<float> terms(count);
  for (float& term : terms) term = 1 + random.Below(100);
  return terms;
}

std::vector<float> Fetch(Device& device, DeviceFloats from, size_t count) {
  std::vector<float> values(count);
  device.CopyToHost(from, std::span(values));
  return values;
}

TEST_P(KernelTest, SumsEveryRowOnce) {
  Device& device = devices_->device(0);
  for (const size_t n : kTermCounts) {
    const std::vector<float> terms = SmallIntegers(n * kColumns);
    std::vector<float> expected(kColumns);
    for (size_t i = 0; i < terms.size(); ++i)
      expected[i % kColumns] += terms[i];
    device.Reset();
    const DeviceFloats out = device.Allocate(kColumns);
    device.SumRows(n, kColumns, device.Upload<float>(terms), out);
    EXPECT_EQ(Fetch(device, out, kColumns), expected) << n;
  }
}

TEST_P(KernelTest, SumsAndGathersByKey) {
  Device& device = devices_->device(0);
  for (const size_t n : kTermCounts) {
    for (const size_t rows : {size_t{1}, size_t{7}, n + 2}) {
      SCOPED_TRACE(testing::Message() << n << " keys of " << rows << " rows");
      BitGen random(n);
      std::vector<uint32_t> places(n);
      for (uint32_t& place : places) {
        place = random.Below(3) == 0 ? rows / 2 : random.Below(rows);
      }
      const auto element = [&](size_t i) {
        return places[i / kColumns] * kColumns + i % kColumns;
      };
      std::vector<float> terms = SmallIntegers(n * kColumns);
      std::vector<float> sums(rows * kColumns);
      for (size_t i = 0; i < terms.size(); ++i) sums[element(i)] += terms[i];
      device.Reset();
      KeyIndex index(device, places);
      const DeviceFloats out = device.Allocate(sums.size());
      device.Launch(sums.size(), kernel::Zero{out});
      index.SumByKey(device.Upload<float>(terms), kColumns, out, kColumns);
      ASSERT_EQ(Fetch(device, out, sums.size()), sums);

      for (size_t i = 0; i < terms.size(); ++i) terms[i] = sums[element(i)];
      ASSERT_EQ(
          Fetch(device, index.Gather(out, kColumns, kColumns), terms.size()),
          terms);
    }
  }
}

TEST_P(KernelTest, EncodesHalvesAsTheWireCodecs) {
  // Multiples of 2^12 include every tie of both formats; add their neighbours.
  std::vector<float> values;
  for (uint32_t high = 0; high < 1 << 20; ++high) {
    for (const int low : {-1, 0, 1}) {
      values.push_back(std::bit_cast<float>((high << 12) + low));
    }
  }
  const size_t n = values.size();
  Device& device = devices_->device(0);
  for (const absl::string_view name : {"f16", "bf16"}) {
    const Codec& codec = **FindCodec(name);
    std::vector<uint16_t> expected(n), actual(n);
    codec.encode(values.data(), n, 0, reinterpret_cast<uint8_t*>(&expected[0]));
    const kernel::EncodeHalves k{name == "bf16", device.Upload<float>(values),
                                 device.Allocate<uint16_t>(n)};
    device.Launch(n, k);
    device.CopyToHost(k.out, std::span(actual));
    for (size_t i = 0; i < n; ++i) {
      if (std::isnan(values[i])) {
        ASSERT_GT(actual[i] & 0x7fff, k.bf16 ? 0x7f80 : 0x7c00);
      } else {
        ASSERT_EQ(actual[i], expected[i]) << name << " " << values[i];
      }
    }
  }
}

}  // namespace
}  // namespace paramo
