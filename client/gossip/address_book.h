// Decides which addresses a peer dials, and when.
#pragma once

#include <map>
#include <set>
#include <string>
#include <vector>

#include "absl/time/time.h"

namespace paramo::gossip {

// A lost peer stays in the book, which is how a partition heals. Time is an
// argument. Threads: one.
class AddressBook {
 public:
  explicit AddressBook(const std::vector<std::string>& seeds);

  // Adds a valid address unless it is known. A full book drops the entry that
  // has failed most often.
  void Learn(const std::string& address);
  // Sets the time of the next attempt for a known address.
  void Schedule(const std::string& address, absl::Duration due);
  // Seeds are never forgotten.
  void Forget(const std::string& address);
  // The peer that answered at `dialed` calls itself `peer`.
  void SetAlias(const std::string& dialed, const std::string& peer);

  // Returns the due addresses other than `busy` ones and their aliases, and
  // schedules their next attempts with exponential backoff.
  std::vector<std::string> TakeDue(absl::Duration now,
                                   const std::set<std::string>& busy);

 private:
  struct Entry {
    bool seed = false;
    std::string alias_of;
    int64_t attempts = 0;
    absl::Duration due = -absl::InfiniteDuration();
  };

  std::map<std::string, Entry> entries_;
};

}  // namespace paramo::gossip
