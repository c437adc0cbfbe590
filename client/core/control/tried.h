// What a failed control-plane call went through; travels in its status.
#pragma once

#include <map>
#include <string>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "absl/time/time.h"

namespace paramo::client {

struct Tried {
  std::string endpoint;  // asked last
  int attempts = 0;
  absl::Duration elapsed;
  // No leading coordinator responded to some attempt. Not kept in a status.
  bool was_away = false;
  bool was_answered = false;  // some attempt, by the leader; likewise not kept
};

// These begin the message of a call that got no response.
inline constexpr char kNoLeaderAnswered[] = "no leading coordinator answered";
inline constexpr char kNobodyAnswered[] = "no coordinator or server answered";

// `status`, which knows `tried` from now on. Not OK.
absl::Status WithTried(absl::Status status, const Tried& tried);

// Nothing was tried where `status` does not know.
Tried TriedOf(const absl::Status& status);

// `message` followed by `cause`, unless that is OK or already part of it.
std::string WithLastError(absl::string_view message, const absl::Status& cause);

// Remembers why the attempts of one call failed. The last attempt often ends
// only because the deadline passes, which explains nothing.
class LastCause {
 public:
  // Returns `result`. A DEADLINE_EXCEEDED also gets the last other error.
  absl::Status Explain(absl::Status result);
  const absl::Status& cause() const { return cause_; }

 private:
  absl::Status cause_;
};

// The latest error of each address. A standby only names its leader, so no
// single error explains why several coordinators refuse a request.
class ErrorsByAddress {
 public:
  void Note(const std::string& address, const absl::Status& error);
  // `last`, followed by the errors of the first few addresses that it lacks.
  absl::Status AddTo(const absl::Status& last) const;

 private:
  std::map<std::string, std::string> messages_;
};

}  // namespace paramo::client
