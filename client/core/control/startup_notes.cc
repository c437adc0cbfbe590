#include "client/core/control/startup_notes.h"

#include <utility>

#include "absl/strings/str_cat.h"
#include "common/wire/reply.h"
#include "paramo/v1/cluster.pb.h"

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

std::set<std::string> StartupNotes::ChooseServers(
    const v1::ClusterState& state) {
  std::set<uint32_t> awaited;
  for (const v1::Shard& shard : state.shards()) {
    if (shard.primary() != 0) continue;
    for (const v1::Replica& replica : shard.in_sync()) {
      awaited.insert(replica.server());
    }
  }
  std::set<std::string> addresses;
  for (const v1::Server& server : state.servers()) {
    // No failover begins while most servers are down, so these count too.
    if (awaited.contains(server.id()) ||
        (server.status() != v1::SERVER_STATUS_UP && !server.drained())) {
      addresses.insert(server.address());
    }
  }
  MutexLock lock(mu_);
  std::erase_if(notes_, [&](const auto& note) {
    return !addresses.contains(note.first);
  });
  return addresses;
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
