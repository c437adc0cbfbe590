#include "client/core/control/startup_notes.h"

#include <utility>

#include "absl/strings/str_cat.h"
#include "common/wire/reply.h"

namespace paramo::client {
namespace {

constexpr absl::Duration kAskPeriod = absl::Milliseconds(500);
constexpr size_t kShownMax = 3;
// Written by the server's StartupProgress::Refusal.
constexpr char kStarting[] = "the server is starting:";

// A server refuses the stream before it has registered, and the request after.
std::string MessageOf(absl::StatusOr<Rope> answer) {
  if (!answer.ok()) return std::string(answer.status().message());
  const auto reply = wire::ParseReply(*std::move(answer));
  return reply.ok() ? reply->message : "";
}

}  // namespace

bool StartupNotes::BeginAsking(absl::Duration now) {
  MutexLock lock(mu_);
  if (now - asked_at_ < kAskPeriod) return false;
  asked_at_ = now;
  return true;
}

void StartupNotes::OnAnswer(const std::string& address,
                            absl::StatusOr<Rope> answer) {
  const std::string message = MessageOf(std::move(answer));
  const size_t begin = message.find(kStarting);
  MutexLock lock(mu_);
  if (begin == std::string::npos) {
    notes_.erase(address);
  } else {
    // The transport puts a refused stream's message in parentheses.
    notes_[address] = message.substr(begin, message.find(')', begin) - begin);
  }
}

std::string StartupNotes::Text() const {
  MutexLock lock(mu_);
  std::string text;
  size_t shown = 0;
  for (const auto& [address, note] : notes_) {
    if (shown++ == kShownMax) break;
    absl::StrAppend(&text, "; at ", address, " ", note);
  }
  return text;
}

}  // namespace paramo::client
