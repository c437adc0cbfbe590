#include "client/core/control/tried.h"

#include <string>
#include <vector>

#include "absl/strings/cord.h"
#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "absl/strings/string_view.h"
#include "common/base/status.h"

namespace paramo::client {
namespace {

constexpr absl::string_view kTriedUrl = "paramo/tried";

}  // namespace

// "127.0.0.1:7700 3 2100": the last are milliseconds.
absl::Status WithTried(absl::Status status, const Tried& tried) {
  status.SetPayload(kTriedUrl, absl::Cord(absl::StrCat(
                                   tried.endpoint, " ", tried.attempts, " ",
                                   absl::ToInt64Milliseconds(tried.elapsed))));
  return status;
}

Tried TriedOf(const absl::Status& status) {
  Tried tried;
  const auto payload = status.GetPayload(kTriedUrl);
  if (!payload.has_value()) return tried;
  const std::vector<std::string> parts =
      absl::StrSplit(std::string(*payload), ' ');
  int64_t elapsed_ms = 0;
  if (parts.size() == 3 && absl::SimpleAtoi(parts[1], &tried.attempts) &&
      absl::SimpleAtoi(parts[2], &elapsed_ms)) {
    tried.endpoint = parts[0];
    tried.elapsed = absl::Milliseconds(elapsed_ms);
  }
  return tried;
}

std::string WithLastError(absl::string_view message,
                          const absl::Status& cause) {
  if (absl::StrContains(message, cause.message())) return std::string(message);
  return absl::StrCat(message, "; last error: ", ToString(cause));
}

absl::Status LastCause::Explain(absl::Status result) {
  if (absl::IsDeadlineExceeded(result)) {
    return absl::DeadlineExceededError(WithLastError(result.message(), cause_));
  }
  if (!result.ok()) cause_ = result;
  return result;
}

void ErrorsByAddress::Note(const std::string& address,
                           const absl::Status& error) {
  constexpr size_t kAddressesMax = 5;
  if (!absl::IsUnavailable(error)) return;
  if (messages_.size() < kAddressesMax || messages_.contains(address)) {
    messages_[address] = std::string(error.message());
  }
}

absl::Status ErrorsByAddress::AddTo(const absl::Status& last) const {
  std::string text(last.message());
  for (const auto& [address, message] : messages_) {
    if (absl::StrContains(text, message)) continue;
    absl::StrAppend(&text, "; ", message);
  }
  return {last.code(), text};
}

}  // namespace paramo::client
