#include "server/rpc/admitter.h"

#include "server/rpc/grpc_format.h"

namespace paramo::rpc {

void Admitter::BeginBatch(absl::Duration now, absl::Duration reply_delay) {
  now_ = now;
  reply_delay_ = reply_delay;
}

void Admitter::EndBatch() {
  accessed_ = nullptr;
  ReplaceRefusal({});
}

const absl::Status& Admitter::CheckAccess(const Methods::value_type& method) {
  if (authorize_ && (&method != accessed_ || !access_.ok())) {
    access_ = authorize_(method.first);
    accessed_ = &method;
  }
  return access_;
}

const absl::Status& Admitter::CheckRoom(const Method& method,
                                        absl::Duration timeout,
                                        absl::string_view bytes) {
  if (!method.admit) return room_ = absl::OkStatus();
  const size_t size = PeekLength(bytes);
  const bool has_priority = method.HasPriority(bytes);
  if (&method == last_.method && !has_priority && timeout <= last_.timeout &&
      size >= last_.request_bytes) {
    ++last_.repeats;
    return last_.status;
  }
  room_ = method.admit({now_, timeout, reply_delay_, size, has_priority});
  if (!room_.ok() && method.count_refusals) {
    ReplaceRefusal({&method, timeout, size, room_});
  }
  return room_;
}

void Admitter::ReplaceRefusal(Refusal next) {
  if (last_.repeats != 0) last_.method->count_refusals(last_.repeats);
  last_ = std::move(next);
}

}  // namespace paramo::rpc
