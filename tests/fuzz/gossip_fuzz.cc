// The bytes that a gossip peer sends. Oracle: the accepted messages encode to
// the same bytes, and clipping bounds the effect of every finite model.
#include <algorithm>
#include <cmath>

#include "client/gossip/connection.h"
#include "client/gossip/mixing.h"
#include "common/base/check.h"
#include "tests/fuzz/fuzz_target.h"

namespace paramo::gossip {
namespace {

// Moves a few bytes at a time, and expects to be sent what it delivered.
class EchoedLink final : public link::Link {
 public:
  explicit EchoedLink(std::span<const std::byte> bytes)
      : unread_(bytes), unwritten_(bytes) {}

  absl::StatusOr<size_t> Read(std::span<std::byte> bytes) override {
    const size_t count = std::min({bytes.size(), unread_.size(), size_t{5}});
    std::copy_n(unread_.begin(), count, bytes.begin());
    unread_ = unread_.subspan(count);
    return count;
  }
  absl::StatusOr<size_t> Write(std::span<const std::byte> bytes) override {
    PARAMO_CHECK(!unwritten_.empty() && bytes[0] == unwritten_[0]);
    unwritten_ = unwritten_.subspan(1);
    return 1;
  }
  pollfd ReadEvent() const override { return {}; }
  pollfd WriteEvent() const override { return {}; }

 private:
  std::span<const std::byte> unread_;
  std::span<const std::byte> unwritten_;
};

void Replay(std::span<const std::byte> stream) {
  Connection connection(std::make_unique<EchoedLink>(stream), /*elements=*/2,
                        /*constants=*/2);
  uint64_t sent = 0;
  while (auto message = connection.Receive().value_or(std::nullopt)) {
    if (const auto& model = message->model; model && IsFinite(*model)) {
      float own[2] = {};
      MoveToward(own, *model, ClipFactor(own, *model, /*clip=*/1), own);
      PARAMO_CHECK(std::hypot(own[0], own[1]) < 1.0001);
    }
    connection.Queue(*std::move(message));
    PARAMO_CHECK(connection.Flush(sent).ok());
    PARAMO_CHECK(sent == connection.bytes_received());
  }
}

}  // namespace
}  // namespace paramo::gossip

PARAMO_FUZZ_TARGET(gossip, const uint8_t* data, size_t size) {
  paramo::gossip::Replay(std::as_bytes(std::span(data, size)));
  return 0;
}
