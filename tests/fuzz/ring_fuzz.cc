// The first byte selects the call of rank 0 of 2, and whether the call is large
// enough to go around the ring; the rest is what the peer sends. Oracle: a
// failed call leaves the output unchanged.
#include <algorithm>
#include <memory>
#include <vector>

#include "client/collective/ring.h"
#include "common/base/check.h"
#include "tests/fuzz/fuzz_target.h"

namespace paramo::collective {
namespace {

// Delivers a few bytes at a time, which splits elements across reads.
class ReplayLink final : public link::Link {
 public:
  explicit ReplayLink(std::span<const std::byte> bytes) : rest_(bytes) {}

  absl::StatusOr<size_t> Read(std::span<std::byte> bytes) override {
    if (rest_.empty()) return absl::UnavailableError("closed");
    const size_t count = std::min({bytes.size(), rest_.size(), size_t{3}});
    std::copy_n(rest_.begin(), count, bytes.begin());
    rest_ = rest_.subspan(count);
    return count;
  }
  absl::StatusOr<size_t> Write(std::span<const std::byte> bytes) override {
    return bytes.size();
  }
  pollfd ReadEvent() const override { return {}; }
  pollfd WriteEvent() const override { return {}; }

 private:
  std::span<const std::byte> rest_;
};

void RunCall(Operation::Kind kind, bool is_large,
             std::span<const std::byte> stream) {
  Mesh mesh;
  mesh.peers.resize(2);
  Mesh::Hop& hop = mesh.hops.emplace_back();
  for (link::Peer* peer : {&hop.to, &hop.from, &mesh.peers[1]}) {
    peer->link = std::make_unique<ReplayLink>(stream);
  }
  link::Waiter waiter(absl::ZeroDuration(), absl::OkStatus);
  uint64_t bytes_sent = 0;
  Ring ring(std::move(mesh), waiter, bytes_sent);
  const size_t half = is_large ? kOfferPayloadBytes / sizeof(int32_t) + 1 : 2;
  const std::vector<int32_t> input(
      kind == Operation::Kind::kAllGather ? half : 2 * half, 1);
  const std::vector<int32_t> before(
      kind == Operation::Kind::kReduceScatter ? half : 2 * half, 7);
  std::vector<int32_t> output = before;
  const Operation call =
      Operation::Of(kind, input, output, ReduceOp::kSum, /*rank=*/1);
  PARAMO_CHECK(ring.Run(call,
                        kind == Operation::Kind::kAllReduce ? output.data()
                                                            : input.data(),
                        output.data())
                   .ok() ||
               output == before);
}

}  // namespace
}  // namespace paramo::collective

PARAMO_FUZZ_TARGET(ring, const uint8_t* data, size_t size) {
  if (size == 0) return 0;
  paramo::collective::RunCall(
      static_cast<paramo::collective::Operation::Kind>(data[0] % 6),
      /*is_large=*/data[0] / 6 % 2 == 1,
      std::as_bytes(std::span(data + 1, size - 1)));
  return 0;
}
