#include "common/link/transfer.h"

#include <cerrno>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"

namespace paramo::link {
namespace {

// A position in a sequence of chunks.
struct Cursor {
  size_t chunk = 0;
  size_t offset = 0;

  // Moves as much of the current chunk as the link takes. Returns false if the
  // link is not ready.
  template <typename Bytes, typename Method>
  absl::StatusOr<bool> Advance(Bytes bytes, Peer& peer, Method move) {
    if (!bytes.empty()) {
      const auto moved = (*peer.link.*move)(bytes.subspan(offset));
      if (!moved.ok()) {
        return absl::AbortedError(
            absl::StrCat(peer.name, ": ", moved.status().message()));
      }
      if (*moved == 0) return false;
      offset += *moved;
    }
    if (offset == bytes.size()) *this = {chunk + 1, 0};
    return true;
  }
};

}  // namespace

absl::Status Waiter::Wait(std::span<pollfd> events,
                          const std::string& awaited) {
  const absl::Duration start = clock_.Now();
  for (absl::Duration now = start; now - start < timeout_; now = clock_.Now()) {
    if (now - checked_at_ >= kCheckInterval) {
      checked_at_ = now;
      PARAMO_RETURN_IF_ERROR(check_());
    }
    const int ready =
        ::poll(events.data(), events.size(),
               static_cast<int>(absl::ToInt64Milliseconds(kCheckInterval)));
    if (ready > 0) return absl::OkStatus();
    if (ready < 0 && errno != EINTR) return ErrnoStatus(errno, "poll");
  }
  return absl::DeadlineExceededError(absl::StrCat(
      "waited ", absl::FormatDuration(timeout_), " for ", awaited));
}

absl::Status Transfer(const TransferPlan& plan, Peer& to, Peer& from,
                      Waiter& waiter) {
  Cursor sent;
  Cursor received;
  while (true) {
    const bool sending =
        sent.chunk < plan.sends.size() &&
        plan.sends[sent.chunk].after_receives <= received.chunk;
    const bool receiving = received.chunk < plan.receives.size();
    if (!sending && !receiving) return absl::OkStatus();
    bool wrote = false;
    bool read = false;
    if (sending) {
      PARAMO_ASSIGN_OR_RETURN(
          wrote, sent.Advance(plan.sends[sent.chunk].bytes, to, &Link::Write));
    }
    if (receiving) {
      const size_t index = received.chunk;
      PARAMO_ASSIGN_OR_RETURN(
          read, received.Advance(plan.receives[index], from, &Link::Read));
      if (received.chunk > index && plan.on_receive) plan.on_receive(index);
    }
    if (wrote || read) continue;
    constexpr pollfd kIgnored = {-1, 0, 0};
    pollfd events[] = {sending ? to.link->WriteEvent() : kIgnored,
                       receiving ? from.link->ReadEvent() : kIgnored};
    PARAMO_RETURN_IF_ERROR(waiter.Wait(events, sending ? to.name : from.name));
  }
}

}  // namespace paramo::link
