#include "client/collective/offers.h"

#include <algorithm>
#include <cstring>

#include "common/base/status.h"

namespace paramo::collective {
namespace {

// Precedes an offer's payload, which is padded to a multiple of 8 bytes.
struct OfferHead {
  Operation call;
  uint32_t in_place;
  uint32_t payload_bytes;
};

size_t OfferBytes(size_t payload_bytes) {
  return sizeof(OfferHead) + (payload_bytes + 7) / 8 * 8;
}

OfferHead ReadHead(const std::byte* offer) {
  OfferHead head = {};
  std::memcpy(&head, offer, sizeof head);
  return head;
}

}  // namespace

absl::StatusOr<std::vector<Offer>> OfferExchange::Gather(const Offer& own,
                                                         Mesh& mesh,
                                                         link::Waiter& waiter,
                                                         uint64_t& bytes_sent) {
  const OfferHead own_head = {own.call, own.in_place,
                              static_cast<uint32_t>(own.payload.size())};
  held_.assign(sizeof(uint64_t) + OfferBytes(own.payload.size()), {});
  bounds_ = {sizeof(uint64_t), held_.size()};
  std::memcpy(&held_[bounds_[0]], &own_head, sizeof own_head);
  std::ranges::copy(own.payload, held_.data() + bounds_[0] + sizeof own_head);

  const size_t ranks = mesh.peers.size();
  for (size_t hop = 0; hop < mesh.hops.size(); ++hop) {
    const size_t distance = size_t{1} << hop;
    const size_t count = std::min(distance, ranks - distance);
    PARAMO_RETURN_IF_ERROR(
        Swap(count, mesh.hops[hop].to, mesh.hops[hop].from, waiter));
    bytes_sent += bounds_[count];
  }

  std::vector<Offer> offers(ranks);
  for (size_t i = 0; i < ranks; ++i) {
    const std::byte* offer = &held_[bounds_[i]];
    const OfferHead head = ReadHead(offer);
    offers[(mesh.rank + ranks - i) % ranks] = {
        head.call,
        head.in_place != 0,
        {offer + sizeof head, head.payload_bytes}};
  }
  return offers;
}

absl::Status OfferExchange::Swap(size_t count, link::Peer& to, link::Peer& from,
                                 link::Waiter& waiter) {
  const uint64_t own_length = bounds_[count] - bounds_[0];
  std::memcpy(held_.data(), &own_length, sizeof own_length);
  uint64_t length = 0;
  link::TransferPlan plan = {
      .sends = {{std::span(held_).first(bounds_[count])}},
      .receives = {std::as_writable_bytes(std::span(&length, 1)), {}}};
  // The length sizes the second receive. A separate transfer for it would start
  // only after the send, which may itself wait for the peer to receive.
  plan.on_receive = [&](size_t index) {
    if (index > 0) return;
    const bool fits = length <= count * OfferBytes(kOfferPayloadBytes);
    incoming_.resize(fits ? length : 0);
    plan.receives[1] = incoming_;
  };
  PARAMO_RETURN_IF_ERROR(link::Transfer(plan, to, from, waiter));
  const size_t expected = bounds_.size() + count;
  if (Append(incoming_) && bounds_.size() == expected) return absl::OkStatus();
  return absl::InternalError(from.name + " sent a malformed message");
}

bool OfferExchange::Append(std::span<const std::byte> message) {
  held_.insert(held_.end(), message.begin(), message.end());
  while (bounds_.back() + sizeof(OfferHead) <= held_.size()) {
    const size_t bytes = ReadHead(&held_[bounds_.back()]).payload_bytes;
    if (bytes > kOfferPayloadBytes) return false;
    bounds_.push_back(bounds_.back() + OfferBytes(bytes));
  }
  return bounds_.back() == held_.size();
}

}  // namespace paramo::collective
