#include "server/table/load_gate.h"

namespace paramo {

LoadGate::Ticket::Ticket(LoadGate& gate, uint64_t bytes,
                         std::atomic<bool>& signal)
    : gate_(gate), signal_(signal), bytes_(bytes) {
  gate_.Enter(*this);
}

LoadGate::Ticket::~Ticket() { gate_.Leave(*this); }

void LoadGate::Ticket::Cover(uint64_t bytes) {
  MutexLock lock(gate_.mu_);
  if (bytes <= bytes_) return;
  if (granted_) gate_.granted_bytes_ += bytes - bytes_;
  bytes_ = bytes;
}

void LoadGate::Grant(Ticket& ticket) {
  granted_bytes_ += ticket.bytes_;
  ticket.granted_ = true;
}

void LoadGate::Enter(Ticket& ticket) {
  MutexLock lock(mu_);
  if (HasRoom()) return Grant(ticket);
  ticket.place_ = queue_.insert(queue_.end(), &ticket);
}

void LoadGate::Leave(Ticket& ticket) {
  MutexLock lock(mu_);
  if (ticket.granted_) {
    granted_bytes_ -= ticket.bytes_;
  } else {
    queue_.erase(ticket.place_);
  }
  for (; !queue_.empty() && HasRoom(); queue_.pop_front()) {
    Grant(*queue_.front());
    queue_.front()->signal_ = true;
  }
}

}  // namespace paramo
