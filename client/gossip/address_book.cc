#include "client/gossip/address_book.h"

#include <algorithm>

#include "common/transport/address.h"
#include "paramo/gossip.h"

namespace paramo::gossip {
namespace {

constexpr size_t kEntriesMax = 2 * kGossipPeersMax;
constexpr absl::Duration kFirstRetry = absl::Milliseconds(50);
constexpr int64_t kDoublingsMax = 5;  // 50 ms x 32 = 1.6 s

}  // namespace

AddressBook::AddressBook(const std::vector<std::string>& seeds) {
  for (const std::string& seed : seeds) entries_[seed].seed = true;
}

void AddressBook::Learn(const std::string& address) {
  if (entries_.contains(address) || !ParseAddress(address).ok()) return;
  entries_.try_emplace(address);
  if (entries_.size() <= kEntriesMax) return;
  entries_.erase(std::ranges::max_element(entries_, {}, [](const auto& one) {
    return one.second.seed ? -1 : one.second.attempts;
  }));
}

void AddressBook::Schedule(const std::string& address, absl::Duration due) {
  const auto found = entries_.find(address);
  if (found == entries_.end()) return;
  found->second.attempts = 0;
  found->second.due = due;
}

void AddressBook::Forget(const std::string& address) {
  if (!entries_[address].seed) entries_.erase(address);
}

void AddressBook::SetAlias(const std::string& dialed, const std::string& peer) {
  const auto found = entries_.find(dialed);
  if (found != entries_.end()) found->second.alias_of = peer;
}

std::vector<std::string> AddressBook::TakeDue(
    absl::Duration now, const std::set<std::string>& busy) {
  std::vector<std::string> due;
  for (auto& [address, entry] : entries_) {
    if (now < entry.due || busy.contains(address) ||
        busy.contains(entry.alias_of)) {
      continue;
    }
    entry.due =
        now + kFirstRetry * (1 << std::min(entry.attempts++, kDoublingsMax));
    due.push_back(address);
  }
  return due;
}

}  // namespace paramo::gossip
