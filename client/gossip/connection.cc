#include "client/gossip/connection.h"

#include <algorithm>
#include <cmath>

#include "absl/strings/ascii.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "common/base/status.h"
#include "paramo/gossip.h"

namespace paramo::gossip {
namespace {

constexpr size_t kTextBytesMax = kGossipPeersMax * Connection::kLineBytesMax;
// A peer that reads has at most a few models waiting for it.
constexpr ptrdiff_t kQueuedModelsMax = 16;
constexpr size_t kQueuedMessagesMax = 16384;

absl::Status Malformed(const std::string& what) {
  return absl::DataLossError("received a malformed " + what);
}

// Network::Listener gives the other codes meanings of their own.
absl::StatusOr<size_t> OrUnavailable(absl::StatusOr<size_t> moved) {
  if (moved.ok()) return moved;
  return absl::UnavailableError(moved.status().message());
}

}  // namespace

void Connection::Queue(Message message) {
  const std::string text = absl::StrJoin(message.lines, "\n");
  message.header.text_bytes = text.size();
  const std::string header(reinterpret_cast<const char*>(&message.header),
                           sizeof(Header));
  outbox_.push_back({header + text, std::move(message.model)});
}

absl::Status Connection::Flush(uint64_t& bytes_sent) {
  while (!outbox_.empty()) {
    const auto& [head, model] = outbox_.front();
    std::span<const std::byte> rest;
    if (written_ < head.size()) {
      rest = std::as_bytes(std::span(head)).subspan(written_);
    } else if (model != nullptr) {
      rest = std::as_bytes(std::span(*model)).subspan(written_ - head.size());
    }
    if (rest.empty()) {
      outbox_.pop_front();
      written_ = 0;
      continue;
    }
    PARAMO_ASSIGN_OR_RETURN(const size_t bytes,
                            OrUnavailable(link_->Write(rest)));
    if (bytes == 0) break;
    written_ += bytes;
    bytes_sent += bytes;
  }
  const auto models = std::ranges::count_if(
      outbox_, [](const Outgoing& one) { return one.model != nullptr; });
  return models > kQueuedModelsMax || outbox_.size() > kQueuedMessagesMax
             ? absl::ResourceExhaustedError("it does not read its messages")
             : absl::OkStatus();
}

absl::StatusOr<std::optional<Message>> Connection::Receive() {
  while (!Unread().empty()) {
    PARAMO_ASSIGN_OR_RETURN(const size_t bytes,
                            OrUnavailable(link_->Read(Unread())));
    if (bytes == 0) return std::optional<Message>();
    read_ += bytes;
    bytes_received_ += bytes;
    if (read_ == sizeof(Header)) PARAMO_RETURN_IF_ERROR(PrepareBody());
  }
  return TakeMessage();
}

// A model's size is not on the wire, so a peer cannot choose an allocation.
absl::Status Connection::PrepareBody() {
  const Header& header = incoming_.header;
  if (header.magic != Header::kMagic) {
    return absl::DataLossError(
        "it is not a gossip peer, or only one side uses TLS");
  }
  const bool has_text = header.kind <= Kind::kAddresses;
  if (header.kind > Kind::kOffer || header.phase > Phase::kDone ||
      (header.kind == Kind::kHello) == greeted_ ||
      header.text_bytes > (has_text ? kTextBytesMax : 0) ||
      !std::isfinite(header.weight) || header.weight <= 0) {
    return Malformed("header");
  }
  text_.resize(header.text_bytes);
  if (header.kind == Kind::kShare || header.kind == Kind::kModel ||
      header.kind >= Kind::kConstants) {
    incoming_.model = std::make_shared<std::vector<float>>(
        header.kind == Kind::kConstants ? constants_ : elements_);
  }
  return absl::OkStatus();
}

std::span<std::byte> Connection::Unread() {
  if (read_ < sizeof(Header)) {
    return std::as_writable_bytes(std::span(&incoming_.header, 1))
        .subspan(read_);
  }
  const auto body = incoming_.model != nullptr
                        ? std::as_writable_bytes(std::span(*incoming_.model))
                        : std::as_writable_bytes(std::span(text_));
  return body.subspan(read_ - sizeof(Header));
}

absl::StatusOr<Message> Connection::TakeMessage() {
  std::vector<std::string>& lines = incoming_.lines;
  if (!text_.empty()) lines = absl::StrSplit(text_, '\n');
  const bool printable = std::ranges::all_of(lines, [](const auto& line) {
    return line.size() < kLineBytesMax &&
           std::ranges::all_of(line, absl::ascii_isprint);
  });
  if (!printable || lines.size() > kGossipPeersMax ||
      (!greeted_ && lines.size() != 3)) {
    return Malformed("text");
  }
  greeted_ = true;
  read_ = 0;
  return std::exchange(incoming_, {});
}

}  // namespace paramo::gossip
