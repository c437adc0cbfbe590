#include "tests/chaos/scene.h"

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/status.h"

namespace paramo::chaos {

absl::Status WaitUntil(Scene& scene, absl::string_view what,
                       const std::function<bool()>& done) {
  const absl::Time deadline = absl::Now() + absl::Minutes(1);
  for (;;) {
    PARAMO_RETURN_IF_ERROR(scene.clients.Poll());
    if (done()) return absl::OkStatus();
    if (absl::Now() > deadline) {
      return absl::DeadlineExceededError(
          absl::StrCat("waited a minute for ", what));
    }
    if (scene.interrupt.Wait(absl::Milliseconds(20))) {
      return absl::CancelledError("interrupted");
    }
  }
}

Requests::Requests(const Scene& scene)
    : histories_(scene.clients.live_histories()) {
  if (scene.bulk == nullptr) return;
  bulk_ = scene.bulk->history();
  histories_.push_back(&bulk_);
}

}  // namespace paramo::chaos
