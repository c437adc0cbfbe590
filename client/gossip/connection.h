// The messages between two peers, and their framing on a link. See
// docs/internals/gossip.md.
#pragma once

#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"
#include "common/link/link.h"

namespace paramo::gossip {

enum class Kind : uint8_t {
  kHello,      // text: own address, dialed address, settings
  kAddresses,  // text: the sender's other peers; after a refusal, its signature
  kLeave,
  kHeartbeat,
  kWaiting,  // requests a message once the receiver has reached this round
  kShare,    // model: to be mixed
  kTaken,    // the sender has mixed the receiver's last share
  kFetch,
  kModel,  // model: the response to kFetch
  kFetchConstants,
  kConstants,  // model: GossipOptions::constants, padded to whole floats
  kOffer,      // a push-sum share whose weight stays with the sender
};

enum class Phase : uint8_t {
  kJoining,
  kMixing,
  kDraining,  // has sent its last share
  kFinal,     // has mixed all shares, and publishes its final model
  kDone,      // needs no other peer's model any more
};

// Sent as it is, little-endian. The last five fields describe the sender.
struct Header {
  static constexpr uint16_t kMagic = 0x3147;  // "G1"

  uint32_t text_bytes = 0;
  uint16_t magic = kMagic;
  Kind kind = Kind::kHeartbeat;
  Phase phase = Phase::kJoining;
  uint64_t round = 0;  // the last one for which it has sent its shares
  uint64_t step = 0;
  double weight = 1;  // of a push-sum model; before round 1, 2 marks a seed
  uint64_t view = 0;  // hash of that round's participants; 0 before the first
};
static_assert(sizeof(Header) == 40);

struct Message {
  Header header;
  // Immutable once sent. The sender and its connections share it.
  std::shared_ptr<std::vector<float>> model = nullptr;
  std::vector<std::string> lines = {};  // the text
  // Of the own state only; sent as the model of kConstants.
  std::shared_ptr<std::vector<float>> constants = nullptr;
};

// No call blocks. After an error the connection is unusable. Threads: one.
class Connection {
 public:
  static constexpr size_t kLineBytesMax = 512;  // with its line break

  // `elements` and `constants` count floats.
  Connection(std::unique_ptr<link::Link> link, size_t elements,
             size_t constants)
      : link_(std::move(link)), elements_(elements), constants_(constants) {}

  void Queue(Message message);
  // Writes what the link takes, and adds its size to `bytes_sent`.
  // Errors: RESOURCE_EXHAUSTED  the peer does not read; UNAVAILABLE
  absl::Status Flush(uint64_t& bytes_sent);
  bool flushed() const { return outbox_.empty(); }

  // Returns nothing if the caller must first wait for the link. The first
  // message, and no other, is a kHello of three lines.
  // Errors: DATA_LOSS  a malformed message; UNAVAILABLE
  absl::StatusOr<std::optional<Message>> Receive();
  uint64_t bytes_received() const { return bytes_received_; }

  const link::Link& link() const { return *link_; }

 private:
  struct Outgoing {
    std::string head;  // header and text
    std::shared_ptr<std::vector<float>> model;
  };

  absl::Status PrepareBody();
  std::span<std::byte> Unread();
  absl::StatusOr<Message> TakeMessage();

  const std::unique_ptr<link::Link> link_;
  const size_t elements_;
  const size_t constants_;

  std::deque<Outgoing> outbox_;
  size_t written_ = 0;  // of the first message

  Message incoming_;
  std::string text_;
  size_t read_ = 0;  // of incoming_
  uint64_t bytes_received_ = 0;
  bool greeted_ = false;
};

}  // namespace paramo::gossip
