#include "client/core/lifetime/client_log.h"

#include <bit>
#include <cstdio>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"

namespace paramo::client {

void ClientLog::Write(const std::string& line) {
  const UseCount::Use use(writers_);
  if (use.is_open() && sink_) return sink_(line);
  std::fprintf(stderr, "paramo: %s\n", line.c_str());
}

void ClientLog::NoteUnreadPush(const Status& failure) {
  const uint64_t count = ++unread_;
  if (!std::has_single_bit(count)) return;
  logged_ = count;
  Write(absl::StrCat(
      "a push", failure.table().empty() ? "" : " to table ", failure.table(),
      " failed, and its result was never read (", count,
      " so far): ", CodeName(failure.code()), ": ", failure.message()));
}

void ClientLog::WriteUnreadTotal() {
  const uint64_t count = unread_;
  if (logged_.exchange(count) == count) return;
  Write(
      absl::StrCat(count, " pushes have failed whose results were never read"));
}

void ClientLog::Close() {
  WriteUnreadTotal();
  writers_.Close();
  while (!writers_.is_idle()) absl::SleepFor(absl::Milliseconds(1));
  sink_ = nullptr;
}

}  // namespace paramo::client
