#include "server/coordinator/snapshots/attempts.h"

#include <algorithm>

namespace paramo {
namespace {

bool ShareATable(const Attempts::Turn& a, const Attempts::Turn& b) {
  return std::ranges::any_of(a.tables,
                             [&](TableId id) { return b.tables.contains(id); });
}

}  // namespace

Attempts::Entry::Entry(Attempts& attempts, uint64_t id)
    : attempts_(attempts), id_(id) {
  MutexLock lock(attempts_.mu_);
  attempts_.running_.insert(id_);
}

Attempts::Entry::~Entry() {
  EndTurn();
  MutexLock lock(attempts_.mu_);
  attempts_.running_.erase(id_);
}

// No queue is needed: an attempt rests longer than it holds. A queue would make
// a model wait for another one's hold, through a waiting cut of both.
std::string Attempts::Entry::TryTakeTurn(const Turn& turn) {
  MutexLock lock(attempts_.mu_);
  for (const auto& [id, taken] : attempts_.turns_) {
    if (id != id_ && ShareATable(turn, taken)) return taken.owner;
  }
  attempts_.turns_[id_] = turn;
  return "";
}

void Attempts::Entry::EndTurn() {
  MutexLock lock(attempts_.mu_);
  attempts_.turns_.erase(id_);
}

std::set<uint64_t> Attempts::running() const {
  MutexLock lock(mu_);
  return running_;
}

}  // namespace paramo
